//! `--detach`: continues in a new session, with the output in a file.

use std::fs::File;
use std::io::{self, IsTerminal, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use super::QueueOptions;
use crate::applets::common::{leave_wrapper, named};
use crate::home::launch::Options;
use crate::sys::launch::NOT_STARTED;
use crate::sys::process;
use crate::sys::unix::{self, Fork};
use crate::wire::queue::Ticket;
use crate::wire::queue::client::{Session, confirms};
use crate::wire::queue::ext::RequestExt;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl QueueOptions {
    /// With `--detach`, returns in a child. The parent exits once the child is in the queue.
    pub fn detach(&mut self, options: &mut Options) -> io::Result<()> {
        if !self.detaches {
            return Ok(());
        }
        leave_wrapper(options)?;
        Session::open()?;
        super::feasible::require_extensions()?;
        let ticket = Ticket(unix::random_u64());
        let old_size = self
            .output
            .as_ref()
            .and_then(|it| it.metadata().ok())
            .map_or(0, |it| it.len());
        if let Fork::Parent { child } = unix::fork()? {
            std::process::exit(self.await_submission(child, ticket, old_size)?);
        }
        self.ticket = Some((process::pid(), ticket));
        unix::new_session()?;
        let path = self.output_of(process::pid());
        let output = File::options()
            .append(true)
            .create(true)
            .open(&path)
            .map_err(|error| named(&path, error))?;
        if io::stdin().is_terminal() {
            unix::dup_onto(File::open("/dev/null")?.as_raw_fd(), 0)?;
        }
        unix::dup_onto(output.as_raw_fd(), 1)?;
        unix::dup_onto(output.as_raw_fd(), 2)
    }

    fn output_of(&self, pid: i32) -> PathBuf {
        self.output
            .clone()
            .unwrap_or_else(|| format!("mos-{pid}.out").into())
    }

    /// Prints the child's pid, or the message with which it failed. Returns the exit status.
    fn await_submission(&self, child: i32, ticket: Ticket, old_size: u64) -> io::Result<i32> {
        loop {
            let has_exited = unix::reap(child, false)?.is_some();
            if confirms(&RequestExt::IsKnown(ticket)) {
                println!("{child}");
                return Ok(0);
            }
            if has_exited {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let path = self.output_of(child);
        if path.is_file() {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(old_size))?;
            io::copy(&mut file, &mut io::stderr())?;
        }
        Ok(NOT_STARTED)
    }
}
