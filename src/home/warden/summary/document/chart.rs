//! Draws values over time as SVG, which the browser stretches to the size of its box.

use std::fmt::Write;

/// The height of the coordinate system. Its width is the number of intervals.
const HEIGHT: f64 = 1000.0;

pub struct Chart {
    /// In intervals. The last need not be whole.
    width: f64,
    /// The value at the upper edge.
    top: f64,
    shapes: String,
}

impl Chart {
    pub fn new(width: f64, top: f64) -> Chart {
        Chart {
            width,
            top: top.max(f64::MIN_POSITIVE),
            shapes: String::new(),
        }
    }

    /// Fills the area under `values`, in front of the earlier shapes.
    pub fn area(&mut self, class: &str, values: &[f64]) {
        if values.iter().any(|it| *it > 0.0) {
            let steps = self.steps(values);
            let _ = write!(
                self.shapes,
                r#"<path class="{class}" d="{steps}V{HEIGHT}H0z"/>"#
            );
        }
    }

    pub fn line(&mut self, class: &str, values: &[f64]) {
        let steps = self.steps(values);
        let _ = write!(self.shapes, r#"<path class="line {class}" d="{steps}"/>"#);
    }

    /// Marks the intervals with a count, from the upper edge over this share of the height.
    pub fn marks(&mut self, class: &str, counts: &[u32], share: f64) {
        let (mut path, length) = (String::new(), (share * HEIGHT).round());
        for (index, _) in counts.iter().enumerate().filter(|it| *it.1 > 0) {
            let x = (index as f64 + 0.5).min((index as f64 + self.width) / 2.0);
            let _ = write!(path, "M{x:.1} 0v{length}");
        }
        if !path.is_empty() {
            let _ = write!(self.shapes, r#"<path class="mark {class}" d="{path}"/>"#);
        }
    }

    fn steps(&self, values: &[f64]) -> String {
        let y = |value: &f64| (HEIGHT * (1.0 - (value / self.top).min(1.0))).round() as u32;
        let heights = Vec::from_iter(values.iter().map(y));
        let (mut path, mut end) = (String::new(), 0);
        for run in heights.chunk_by(|a, b| a == b) {
            path += if end == 0 { "M0 " } else { "V" };
            end += run.len();
            let _ = match end == values.len() {
                true => write!(path, "{}H{:.3}", run[0], self.width),
                false => write!(path, "{}H{end}", run[0]),
            };
        }
        path
    }

    /// `label` is HTML, and is for screen readers.
    pub fn finish(self, label: &str) -> String {
        let Chart { width, shapes, .. } = self;
        format!(
            r#"<svg viewBox="0 0 {width:.3} {HEIGHT}" preserveAspectRatio="none" role="img" aria-label="{label}">{shapes}</svg>"#
        )
    }
}

/// The labels of a time axis of this many seconds.
pub fn axis(seconds: f64) -> String {
    const MAX_LABELS: f64 = 8.0;
    let units = [(1.0, "s", 240.0), (60.0, "min", 240.0), (3600.0, "h", 96.0)];
    let unit = units.into_iter().find(|it| seconds <= it.0 * it.2);
    let (unit, name, _) = unit.unwrap_or((86_400.0, "d", 0.0));
    let length = (seconds / unit).max(1e-3);
    let power = 10f64.powf((length / MAX_LABELS).log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|it| it * power);
    let step = steps.into_iter().find(|it| length / it <= MAX_LABELS);
    let (step, mut html) = (step.unwrap_or(10.0 * power), String::new());
    for at in (0..=MAX_LABELS as u32).map(|it| f64::from(it) * step) {
        let (percent, value) = (100.0 * at / length, (at * 1e4).round() / 1e4);
        if percent < 97.0 {
            let _ = write!(
                html,
                r#"<span style="left:{percent:.1}%">{value} {name}</span>"#
            );
        }
    }
    format!(r#"<div class="axis">{html}</div>"#)
}
