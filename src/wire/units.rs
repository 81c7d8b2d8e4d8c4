//! Amounts as people read them.

/// In decimal units.
pub(crate) fn bytes(size: f64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB"];
    let power = ((size.max(1.0).log10() / 3.0) as usize).min(units.len() - 1);
    let value = size / 1000f64.powi(power as i32);
    let decimals = usize::from(power > 0 && value < 100.0);
    format!("{value:.decimals$} {}", units[power])
}

pub(crate) fn duration(seconds: f64) -> String {
    match seconds {
        ..10.0 => format!("{seconds:.2} s"),
        ..120.0 => format!("{seconds:.1} s"),
        ..7200.0 => format!("{:.1} min", seconds / 60.0),
        ..360_000.0 => format!("{:.1} h", seconds / 3600.0),
        _ => format!("{:.0} h", seconds / 3600.0),
    }
}

/// A duration that is known only roughly.
pub(crate) fn estimate(seconds: f64) -> String {
    match seconds {
        ..120.0 => format!("{seconds:.0} s"),
        ..7200.0 => format!("{:.0} min", seconds / 60.0),
        _ => duration(seconds),
    }
}

/// The finished tasks, with their total if that is known.
pub(crate) fn tasks(finished: Option<u64>, total: Option<u64>) -> Option<String> {
    match total {
        Some(total) => Some(format!("{} of {total}", finished.unwrap_or(0))),
        None => finished.map(|it| it.to_string()),
    }
}
