//! Creates pipes ahead. A library makes several for each command that it runs, and usually calls `fstat` on
//! them. One request repeats those that preceded the last fork, and the unused ones are closed as spares.

use std::collections::VecDeque;
use std::io;

use super::FileCache;
use super::batch::Position;
use super::query::Asked;
use crate::config::Optimization;
use crate::guest::fs::deferred::{new_pipe, pipe_ends, record_success};
use crate::guest::fs::file::{FileType, OpenFile, OpenFiles, Source, Validity};
use crate::guest::host::Syscall;
use crate::guest::task::Current;
use crate::migrate::deputy::script::Arg;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;

const MAX_PIPES: usize = 4;

/// The backing of a pipe, of which the host knows only the status.
pub(crate) struct NewPipe;

impl Source for NewPipe {}

#[derive(Clone, Copy)]
struct Pipe {
    flags: u64,
    ends: [Fd; 2],
}

#[derive(Default)]
pub(super) struct Pipes {
    /// Those that the program has created since its last fork, and before that.
    recent: Vec<Pipe>,
    previous: Vec<Pipe>,
    /// Each with its status, if the script has obtained that. No other process has them, so they share a
    /// position.
    spares: VecDeque<(Pipe, Option<Vec<u8>>, Position)>,
}

impl Pipes {
    pub fn on_fork(&mut self) {
        self.previous = std::mem::take(&mut self.recent);
    }

    /// Home has closed the spares, and others may have their numbers now.
    pub fn on_request(&mut self) {
        self.spares.clear();
    }

    pub fn on_success(&mut self, current: &Current, call: &Syscall) {
        if let Some((flags, ends)) = new_pipe(current, call)
            && self.recent.len() < MAX_PIPES
        {
            self.recent.push(Pipe { flags, ends });
        }
    }
}

impl FileCache {
    /// Serves a `pipe2`. Returns false to leave it to home.
    pub(crate) fn create_pipe(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        call: &Syscall,
    ) -> io::Result<bool> {
        let [address, flags, ..] = call.args;
        let is_allowed = Optimization::OpenBatching.is_enabled() && !current.can_roll_back();
        if !is_allowed || !current.may_defer() || !self.is_usable(current) {
            return Ok(false);
        }
        if !self.has_spare_pipe(current, flags) {
            self.request_pipes(current, flags)?;
        }
        let has_spare = self.has_spare_pipe(current, flags);
        let Some((pipe, status, position)) = self.pipes.spares.pop_front().filter(|_| has_spare)
        else {
            return Ok(false);
        };
        let numbers = pipe.ends.map(|it| it.0.to_le_bytes()).concat();
        if current.memory().write(address, &numbers).is_err() {
            return Ok(false);
        }
        record_success(current, call, 0);
        self.pipes.on_success(current, call);
        for fd in pipe.ends {
            self.free_fds.take(fd);
            current.deputy().give(fd.0, fd.0, 0);
            let mut file = OpenFile::new(FileType::Pipe, NewPipe);
            (file.state).renew(Validity::Batch(position), None, status.clone());
            files.insert(current, fd, file);
        }
        Ok(true)
    }

    /// Whether the next spare has these flags, and the two lowest free numbers.
    fn has_spare_pipe(&self, current: &Current, flags: u64) -> bool {
        self.pipes.spares.front().is_some_and(|(pipe, ..)| {
            let is_open = |fd: &Fd| current.thread().deputy().has_spare(fd.0);
            pipe.flags == flags
                && self.batch.is_latest(current.version())
                && self.free_fds.lowest_two() == Some(pipe.ends)
                && pipe.ends.iter().all(is_open)
        })
    }

    /// Makes no request unless a further pipe is expected.
    fn request_pipes(&mut self, current: &mut Current, flags: u64) -> io::Result<()> {
        let expected = self.pipes.previous.get(self.pipes.recent.len()..);
        let expected = expected.unwrap_or_default().to_vec();
        if expected.len() < 2 || expected[0].flags != flags {
            return Ok(());
        }
        let mut fetch = self.begin(current);
        let script = &mut fetch.script;
        script.commit();
        let steps = Vec::from_iter(expected.iter().map(|pipe| {
            let create = script.call(abi::SYS_PIPE2, &[Arg::Output(8), Arg::Word(pipe.flags)]);
            // Both ends have the same status. The numbers are a guess.
            (create, Asked::fstat(script, Arg::Word(pipe.ends[0].arg())))
        }));
        let fetched = self.request(current, fetch, None)?;
        let (position, mut fds) = (self.batch.push_position(), Vec::new());
        for (pipe, (create, stat)) in expected.iter().zip(steps) {
            let Some(ends) = fetched.output(create).map(pipe_ends) else {
                continue;
            };
            let status = fetched.output(stat.step).filter(|_| ends == pipe.ends);
            let spare = (Pipe { ends, ..*pipe }, status.map(<[u8]>::to_vec), position);
            self.pipes.spares.push_back(spare);
            for fd in ends {
                self.free_fds.on_allocated(fd);
                fds.push(fd.0);
            }
        }
        current.deputy().spare(fds);
        Ok(())
    }
}
