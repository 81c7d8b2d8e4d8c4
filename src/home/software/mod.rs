//! `mos-software`, which keeps a manifest of installed software for each of a user's jobs, and tells
//! their hosts of changes. See `docs/internals/software.md`.
//!
//! A warden connects for the first host that asks, and passes it each connection. The service has a
//! thread for each job and host, and one that keeps the inotify queue short. It exits with its last job.

mod index;
mod installed;
mod job;
mod packs;
mod polling;
mod recent;
mod registry;
mod selection;
mod survey;
mod view;
mod watches;
mod writers;

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use self::job::{End, Job};
pub(crate) use self::view::service_name;
use self::watches::Watches;
use crate::sys::poll::{self, Interest};
use crate::sys::{limits, unix};

/// The messages of a warden. The first has the connection of a host.
pub(crate) const NEW_HOST: u8 = 0;
pub(crate) const JOB_ENDED: u8 = 1;

/// Events are read in batches, since each open of a watched file at home causes some.
const EVENT_INTERVAL: Duration = Duration::from_millis(20);
/// Once this part of its fds is in use, further jobs get another service.
const FD_DIVISOR: usize = 4;

#[derive(Default)]
struct Jobs {
    /// Those that are being served.
    live: Vec<Weak<Job>>,
    /// Those whose warden was lost. Their fds must not be reused for other files.
    abandoned: Vec<Arc<Job>>,
}

struct Service {
    watches: Arc<Watches>,
    jobs: Mutex<Jobs>,
    /// Tells the main thread that the last job has ended.
    waker: UnixStream,
}

/// Serves the wardens that connect, of which one has done so already.
pub(crate) fn serve(listener: UnixListener) -> io::Result<()> {
    unix::raise_file_limit()?;
    listener.set_nonblocking(true)?;
    let (waker, woken) = UnixStream::pair()?;
    let service = Arc::new(Service {
        watches: Arc::new(Watches::new()?),
        jobs: Mutex::default(),
        waker,
    });
    let reader = Arc::clone(&service);
    std::thread::Builder::new().spawn(move || reader.read_events())?;
    let mut listener = Some(listener);
    loop {
        while let Some(Ok((warden, _))) = listener.as_ref().map(UnixListener::accept) {
            listener.take_if(|_| warden.as_raw_fd() as usize > limits::max_fds() / FD_DIVISOR);
            if let Err(error) = service.add(warden) {
                log::warn!("mos-software cannot serve a job: {error}");
            }
        }
        if service.jobs().live.is_empty() {
            return Ok(());
        }
        let fds = listener.iter().map(AsRawFd::as_raw_fd);
        let fds = [woken.as_raw_fd()].into_iter().chain(fds);
        if poll::wait(&Vec::from_iter(fds.map(|it| (it, Interest::Read))), None)?[0] {
            rustix::io::read(&woken, &mut [0])?;
        }
    }
}

impl Service {
    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(self: &Arc<Self>, warden: UnixStream) -> io::Result<()> {
        if !view::has_same_access(&warden)? {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let job = Arc::new(Job::new(warden, self.watches.subscribe())?);
        let (service, weak, mut jobs) = (Arc::clone(self), Arc::downgrade(&job), self.jobs());
        std::thread::Builder::new().spawn(move || service.serve_job(&job))?;
        jobs.live.push(weak);
        Ok(())
    }

    fn serve_job(&self, job: &Arc<Job>) {
        let end = job.serve();
        let mut jobs = self.jobs();
        jobs.live.retain(|it| it.as_ptr() != Arc::as_ptr(job));
        if end == End::WardenLost {
            jobs.abandoned.push(Arc::clone(job));
        }
        if jobs.live.is_empty() {
            let _ = rustix::io::write(&self.waker, &[0]);
        }
    }

    fn read_events(&self) {
        while poll::wait(&[(self.watches.events_fd(), Interest::Read)], None).is_ok() {
            let jobs = self.jobs().live.clone();
            jobs.iter()
                .filter_map(Weak::upgrade)
                .for_each(|it| it.read_events());
            std::thread::sleep(EVENT_INTERVAL);
        }
    }
}
