//! Serves a recovered process from its log, until that has no further request.

use std::io;
use std::time::Instant;

use super::replay::{Divergence, Expected, Replay};
use super::requests::{self, Loggable, Signature};
use super::{TaskLog, give_up, has_effect};
use crate::guest::host::Syscall;
use crate::guest::recovery::{Need, Protection};
use crate::guest::rollback;
use crate::guest::task::{Current, Task};
use crate::syscall::Forward;

/// The logged reply to a request.
pub struct Reply {
    pub value: i64,
    pub output: Vec<u8>,
}

impl TaskLog {
    /// The next request of a replay, if another thread has made it.
    fn next_of_other_thread(&self, current: &Current) -> Option<&Expected> {
        let next = self.replay.as_ref()?.requests().next()?;
        (next.signature.thread != requests::thread_position(current)).then_some(next)
    }
}

impl Protection {
    /// Whether a syscall that would end a replay must wait for the request of another thread. Threads
    /// need not be scheduled as they were.
    pub fn is_effect_early(&self, current: &Current, call: &Syscall, need: &Need) -> bool {
        let log = &self.task_log;
        log.next_of_other_thread(current).is_some()
            && !log.is_loggable(call)
            && (has_effect(call, need) || matches!(need, Need::Point(_)))
    }

    /// The same for a request.
    pub fn is_request_early(&self, current: &Current, call: &Syscall, forward: &Forward) -> bool {
        self.task_log
            .next_of_other_thread(current)
            .is_some_and(|next| {
                let digest = Signature::of(current, call, forward).digest;
                !Loggable::of(&current.memory(), call, forward)
                    .is_some_and(|it| next.matches(it.kind, digest))
            })
    }

    /// Answers a request with an effect during a replay.
    pub fn replay(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        forward: &Forward,
    ) -> io::Result<Reply> {
        let request = Loggable::of(&current.memory(), call, forward);
        let expected = (request.zip(self.task_log.replay.as_mut()))
            .ok_or(Divergence::Behaviour)
            .and_then(|(request, replay)| {
                replay.answer(request.kind, Signature::of(current, call, forward).digest)
            })
            .map_err(|why| give_up(current, why))?;
        if let Some(fd) = expected.closed_fd() {
            current.close_at_home(fd)?;
        }
        Ok(Reply {
            value: expected.value,
            output: expected.output,
        })
    }

    /// Call after the program has got a result. Returns true if that has ended the replay.
    pub fn finish_replay(&mut self, task: &mut Task) -> bool {
        let finished = (self.task_log.replay).take_if(|it| it.requests().next().is_none());
        if finished.is_some() {
            log::debug!(target: "mos::recovery", "process {}: end of the replay", task.home_pid());
            self.task_log.recording.on_reply(0);
            task.end_replay();
        }
        finished.is_some()
    }

    /// Call at the deadline of a replay.
    pub fn check_replay(&mut self, task: &mut Task) -> io::Result<()> {
        match (self
            .task_log
            .replay
            .as_mut()
            .filter(|it| it.deadline() <= Instant::now()))
        .map(|it| it.check_duration(task))
        {
            Some(Err(why)) => Err(rollback::abandon_blocked_replay(task, &why.to_string())),
            _ => Ok(()),
        }
    }

    pub(in crate::guest::recovery) fn replay_deadline(&self) -> Option<Instant> {
        self.task_log.replay.as_ref().map(Replay::deadline)
    }
}
