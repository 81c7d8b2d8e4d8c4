//! Reduces the timeline to the size of a live view. This module does no I/O.

use std::net::Ipv4Addr;

use super::timeline::{Activity, Lane, Timeline};
use crate::wire::job_view::LaneView;

/// These keep a view within the buffer of a socket.
const MAX_STEPS: usize = 128;
const MAX_LANES: usize = 8;

/// The seconds of a step, and the lanes with all steps that are complete at `end`.
pub fn until(
    end: f64,
    timeline: &Timeline,
    mut name: impl FnMut(Ipv4Addr) -> String,
) -> (f64, Vec<LaneView>) {
    let intervals = (end / timeline.width()) as usize;
    let merged = intervals.div_ceil(MAX_STEPS).max(1);
    let seconds = merged as f64 * timeline.width();
    let view = |name: String, lanes: &[&Lane]| {
        let mut steps = vec![Activity::default(); intervals / merged];
        for lane in lanes {
            for (step, parts) in steps.iter_mut().zip(lane.intervals.chunks(merged)) {
                parts.iter().for_each(|it| step.add(it, 1.0));
            }
        }
        let average = |amount: fn(&Activity) -> f64| {
            let tenths = steps.iter().map(|it| (10.0 * amount(it) / seconds).round());
            Vec::from_iter(tenths.map(|it| it as f32 / 10.0))
        };
        LaneView {
            name,
            workers: average(|it| it.present),
            computing: average(|it| it.computing),
            waiting_for_cpu: average(|it| it.waiting_for_cpu),
            waiting_for_home: average(|it| it.waiting_for_home),
            losses: Vec::from_iter((0..steps.len()).filter(|at| steps[*at].losses > 0)),
        }
    };
    let mut lanes = Vec::from_iter(timeline.lanes());
    lanes[1..].sort_by_key(|it| (it.node.is_none(), it.node));
    let own = match lanes.len() > MAX_LANES {
        true => MAX_LANES - 1,
        false => lanes.len(),
    };
    let (named, others) = lanes.split_at(own);
    let named = (named.iter()).flat_map(|it| Some(view(name(it.node?), &[it])));
    let others = (!others.is_empty()).then(|| view("other hosts".into(), others));
    (seconds, Vec::from_iter(named.chain(others)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_job_on_many_hosts_stays_small_and_keeps_its_totals() {
        let mut timeline = Timeline::new(Ipv4Addr::from(0));
        let busy = Activity {
            computing: 2.0 * 1000.0,
            ..Activity::default()
        };
        timeline.add(0.0..1000.0, (0..200).map(|it| (Ipv4Addr::from(it), busy)));
        let (seconds, lanes) = until(999.0, &timeline, |it| it.to_string());
        assert_eq!((seconds, lanes.len()), (8.0, MAX_LANES));
        assert_eq!(lanes[0].computing, [2.0; 124]);
        assert_eq!(lanes[7].computing, [2.0 * 193.0; 124]);
        assert!(
            until(-1.0, &timeline, |it| it.to_string()).1[0]
                .workers
                .is_empty()
        );
    }
}
