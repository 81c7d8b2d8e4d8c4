//! Frames from a deputy: signals, and replies to forwarded syscalls.

use std::io;
use std::ops::ControlFlow;
use std::time::Instant;

use crate::guest::control::copies;
use crate::guest::host::Syscall;
use crate::guest::task::{
    Action, Ending, ExecBy, Forwarded, Phase, Progress, ThreadIndex, Wait, may_kill,
};
use crate::guest::{Guest, forward, lifecycle, rollback};
use crate::migrate::deputy::StubFrame;
use crate::sys::errno::is_cut;
use crate::sys::ids::Fd;
use crate::syscall::{Change, Forward};

impl Guest {
    pub(super) fn read_channel(&mut self, index: ThreadIndex) -> io::Result<()> {
        let mut current = self.task.current(index);
        match current.deputy().read_frame() {
            Ok(StubFrame::Signal(info)) => {
                if let Some(sent) = current.thread_mut().forwarded_mut() {
                    sent.progress.signalled = true;
                }
                current.receive_signal(info)?;
                current.observe_outside()
            }
            Ok(StubFrame::Reply { .. }) if current.deputy().was_unheeded() => Ok(()),
            Ok(StubFrame::Reply { out, .. }) if current.deputy().awaits_writes() => {
                current.deputy().on_writes_reply(&out);
                Ok(())
            }
            Ok(StubFrame::Reply { value, out }) => {
                let Phase::Forwarded(sent) = current.thread_mut().enter(Phase::Running) else {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "unexpected syscall reply",
                    ));
                };
                let call = sent.call;
                if let Some(protection) = &mut self.protection {
                    protection.on_reply(&sent, out.len());
                }
                let action = self.on_reply(index, *sent, value, out)?;
                self.apply(index, &call, action)
            }
            Err(error) if !is_cut(&error) => Err(error),
            Err(_) => match *current.thread().phase() {
                Phase::Exiting(call) if !current.is_single_threaded() => {
                    self.fastpath.on_thread_exit();
                    self.spawner
                        .finish_thread_exit(&mut self.task, index, &call)
                }
                _ => {
                    current.end(Ending::HomeGone);
                    Ok(())
                }
            },
        }
    }

    /// Answers a request from the task log instead of sending it.
    pub(super) fn replay_request(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        forward: &Forward,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        let protection = self.protection.as_mut().expect("it has a log");
        if protection.is_request_early(current, call, forward) {
            return Ok(Action::Block(Wait::Lease));
        }
        let reply = protection.replay(current, call, forward)?;
        current.retry_blocked(|wait| matches!(wait, Wait::Lease));
        self.fs.before_forward(current, call);
        let sent = Forwarded {
            call: *call,
            forward: forward.clone(),
            progress: Progress::default(),
            sent_at: Instant::now(),
            was_stopped: false,
        };
        self.on_reply(index, sent, reply.value, reply.output)
    }

    /// Call after each action. A host on the home node was needed only for the replay.
    pub(super) fn finish_replay(&mut self) -> io::Result<()> {
        let task = &mut self.task;
        let is_finished = (self.protection.as_mut()).is_some_and(|it| it.finish_replay(task));
        match is_finished && task.host().node() == task.home().node {
            true => task.try_return("has repeated its tasks"),
            false => Ok(()),
        }
    }

    fn on_reply(
        &mut self,
        index: ThreadIndex,
        mut sent: Forwarded,
        value: i64,
        output: Vec<u8>,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        current.load().count_bytes(output.len());
        if value > 0
            && sent.call.is_exec()
            && *current.thread_mut().exec_by() == Some(ExecBy::Warden)
        {
            self.exec_in_place(&sent.call, value as u64);
            return Ok(Action::Pending);
        }
        if forward::is_interruption(value) {
            current.deputy().reuse(output);
            self.cpu.on_forward();
            return forward::on_interrupted(current, sent, value);
        }
        if !output.is_empty() && !current.is_single_threaded() {
            // Another thread can see the output before this one runs.
            copies::check(&current.shared_control())?;
        }
        let unpacked = self.fs.unpack(current, &mut sent, value, output);
        let Some(value) = current.unless_disconnected(unpacked)? else {
            return Ok(Action::Pending);
        };
        match forward::on_result(current, &sent, value)? {
            ControlFlow::Continue(action) => Ok(action),
            ControlFlow::Break(result) => self.complete(index, &sent.call, result),
        }
    }

    /// Lets the subsystems track a syscall that home has completed.
    pub(super) fn complete(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
        result: i64,
    ) -> io::Result<Action> {
        let is_logged = self.is_logged(call);
        let (current, mailboxes) = (&mut self.task.current(index), self.ipc.mailboxes());
        lifecycle::cancel_exec(current)?;
        if mailboxes.is_parked() {
            mailboxes.resume(current)?;
        }
        let old = current.fds().get(call.fd());
        if let Some(change) = self.fs.record(current, call, result) {
            if mailboxes.on_fd_change(current, &change) {
                return Ok(Action::ReplyAndGoHome(
                    result,
                    "has closed its last mailbox descriptor",
                ));
            }
            if let Change::Opened(fd) = change {
                if !is_logged {
                    rollback::after_open(current, Fd(fd))?;
                }
                self.ipc.streams().after_open(current, call, Fd(fd))?;
            }
            if let Some(action) = self.fs.on_fd_change(current, call, result, &change, &old)? {
                return Ok(action);
            }
        }
        if result >= 0 {
            self.cpu.on_success(current, call, result)?;
            if let Some(action) = self.attributes.on_success(current, call, result)? {
                return Ok(action);
            }
        }
        if current.is_leaving() || may_kill(call) {
            current.thread_mut().begin_grace_period();
        }
        Ok(Action::ReplyCheckingFds(result))
    }
}
