//! What a site does to the jobs.

use super::{HOME_TIMEOUT_S, HOUR, World};

#[derive(Clone, Copy, Debug)]
pub enum Event {
    ControllerDown,
    PartitionDown,
    PartitionDrained,
    SbatchTimesOut,
    SbatchPrintsNoId,
    SubmissionsLimited,
    JobsFail,
    ForeignJob,
    PendingJobCancelled,
    /// The controller forgets all jobs, which kills them, and assigns their IDs again.
    StateLost,
    Preempted,
    Requeued,
    Suspended,
    TimeLimitLowered,
    NetworkCut,
    NodeKilled,
}

pub const ALL: [Event; 16] = [
    Event::ControllerDown,
    Event::PartitionDown,
    Event::PartitionDrained,
    Event::SbatchTimesOut,
    Event::SbatchPrintsNoId,
    Event::SubmissionsLimited,
    Event::JobsFail,
    Event::ForeignJob,
    Event::PendingJobCancelled,
    Event::StateLost,
    Event::Preempted,
    Event::Requeued,
    Event::Suspended,
    Event::TimeLimitLowered,
    Event::NetworkCut,
    Event::NodeKilled,
];

/// Time enough for a listing and a drain.
const NOTICE_S: f64 = 180.0;

impl World {
    /// Returns whether the event was possible.
    pub fn inject(&mut self, event: Event) -> bool {
        let (slurm, now) = (&mut self.slurm, self.now);
        // From 10 s to 4 hours.
        let until = now + 10.0 * (4.0 * HOUR / 10.0).powf(slurm.random.unit());
        match event {
            _ if !slurm.is_up() => return false,
            // No manager could learn of that change.
            Event::ControllerDown if now < self.lowered_at + NOTICE_S => return false,
            Event::ControllerDown => slurm.controller_down_until = until,
            Event::PartitionDown => slurm.partition_down_until = until,
            Event::PartitionDrained => slurm.partition_drained_until = until,
            Event::SbatchTimesOut => slurm.busy_until = until,
            Event::SbatchPrintsNoId => slurm.quiet_until = until,
            Event::SubmissionsLimited => slurm.limited_until = until,
            Event::JobsFail => self.failing_until = until,
            Event::ForeignJob => drop(slurm.add("/home/mos-job-other|mos-job-other".into(), true)),
            Event::PendingJobCancelled => {
                let mut own = slurm.jobs.iter_mut().filter(|it| !it.is_foreign);
                let job = own.find(|it| it.state == "PENDING");
                return job.map(|it| it.end("CANCELLED", now)).is_some();
            }
            Event::StateLost => {
                self.nodes.iter_mut().for_each(|it| it.is_killed = true);
                let count = std::mem::take(&mut slurm.jobs).len() as u64 + 2;
                slurm.last_id = slurm.last_id.saturating_sub(count);
                (0..count).for_each(|_| _ = slurm.add("/home/job.sh|(null)".into(), true));
            }
            _ => return self.inject_on_node(event, until),
        }
        true
    }

    fn inject_on_node(&mut self, event: Event, until: f64) -> bool {
        let (slurm, now) = (&mut self.slurm, self.now);
        let (chance, at) = (
            slurm.random.unit(),
            slurm.random.below(self.nodes.len().max(1)),
        );
        let Some(node) = self
            .nodes
            .get_mut(at)
            .filter(|it| it.is_running && now >= it.cut_until)
        else {
            return false;
        };
        let job = slurm.jobs.iter_mut().find(|it| it.serial == node.serial);
        let Some(job) = job.filter(|it| it.state == "RUNNING" && it.preempted_until.is_none())
        else {
            return false;
        };
        match event {
            Event::Preempted | Event::Requeued => {
                job.requeues = matches!(event, Event::Requeued);
                // Without a step, the node gets no signal, and only a listing shows the new end.
                node.is_signalled = chance < 0.5;
                job.preempted_until = Some(now + if node.is_signalled { 30.0 } else { NOTICE_S });
                self.lowered_at = now;
            }
            Event::Suspended => (job.state, job.resumes_at) = ("SUSPENDED", until),
            Event::TimeLimitLowered if job.left_s > NOTICE_S => {
                job.left_s = NOTICE_S + chance * (job.left_s - NOTICE_S);
                self.lowered_at = now;
            }
            Event::NetworkCut if job.left_s > HOME_TIMEOUT_S + NOTICE_S => {
                node.cut_until = now + chance * HOME_TIMEOUT_S;
            }
            Event::NodeKilled => {
                node.is_killed = true;
                job.end("NODE_FAIL", now);
            }
            _ => return false,
        }
        true
    }
}
