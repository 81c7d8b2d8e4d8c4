//! One job's manifest, and the hosts that ask for it.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;

use super::JOB_ENDED;
use super::installed::is_installed;
use super::packs::Packs;
use super::registry::Registry;
use super::selection::{Selection, Wanted};
use super::survey::{Found, Survey};
use super::view::View;
use super::watches::Subscriber;
use crate::cache::protocol::MAX_FILES;
use crate::cache::provider::Provider;
use crate::cache::software::{REQUEST_LIMIT, Request, ServiceFd, Update, Welcome};
use crate::migrate::limit_silence;
use crate::migrate::route::Delivery;
use crate::sys::poll::{self, Interest};
use crate::sys::{connections, socket};
use crate::wire::frame::{read_frame, write_frame};

struct Manifest {
    registry: Registry,
    selection: Selection,
    packs: Packs,
}

pub(super) struct Job {
    manifest: Mutex<Manifest>,
    view: View,
    welcome: Welcome,
    warden: UnixStream,
}

/// Why a warden passes no more connections.
#[derive(PartialEq)]
pub(super) enum End {
    JobEnded,
    /// The job's processes may still open the files of its manifest.
    WardenLost,
}

impl Job {
    pub(super) fn new(warden: UnixStream, watches: Subscriber) -> io::Result<Job> {
        let probe = ServiceFd(warden.as_raw_fd());
        Ok(Job {
            manifest: Mutex::new(Manifest {
                registry: Registry::new(watches)?,
                selection: Selection::default(),
                packs: Packs::default(),
            }),
            view: View::of("/proc/self".as_ref())?,
            welcome: Welcome {
                pid: std::process::id() as i32,
                probe: (probe, rustix::fs::fstat(&warden)?.st_ino),
            },
            warden,
        })
    }

    /// Serves the connections that the warden passes, each in a thread. After the loss of the warden,
    /// it returns when all of them are closed.
    pub(super) fn serve(self: &Arc<Self>) -> End {
        let mut hosts: Vec<(JoinHandle<()>, Weak<TcpStream>)> = Vec::new();
        let mut message = [0];
        while let Ok((1, conn)) = socket::recv_with_fd(&self.warden, &mut message) {
            if message == [JOB_ENDED] {
                for conn in hosts.iter().filter_map(|(_, conn)| conn.upgrade()) {
                    let _ = conn.shutdown(Shutdown::Both);
                }
                return End::JobEnded;
            }
            hosts.retain(|(thread, _)| !thread.is_finished());
            hosts.extend(conn.and_then(|it| self.start_host(it.into())));
        }
        hosts.into_iter().for_each(|it| drop(it.0.join()));
        End::WardenLost
    }

    fn start_host(self: &Arc<Self>, conn: TcpStream) -> Option<(JoinHandle<()>, Weak<TcpStream>)> {
        let (job, conn) = (Arc::clone(self), Arc::new(conn));
        let weak = Arc::downgrade(&conn);
        let thread = std::thread::Builder::new().spawn(move || {
            if let Err(error) = job.serve_host(&conn) {
                log::debug!("the connection to a host has ended: {error}");
                if error.kind() == io::ErrorKind::UnexpectedEof {
                    // Otherwise the node would keep a port in TIME_WAIT for each former guest.
                    connections::end_at_once(&*conn);
                }
            }
        });
        Some((thread.ok()?, weak))
    }

    /// Does nothing if a request is being served, which reads the events itself.
    pub(super) fn read_events(&self) {
        if let Ok(mut manifest) = self.manifest.try_lock() {
            manifest.registry.read_events();
        }
    }

    fn manifest(&self) -> MutexGuard<'_, Manifest> {
        self.manifest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve_host(&self, mut conn: &TcpStream) -> io::Result<()> {
        limit_silence(conn)?;
        socket::keep_little(conn)?;
        write_frame(&mut conn, &self.welcome)?;
        let (home, route): (Ipv4Addr, Delivery) = read_frame(&mut conn, REQUEST_LIMIT)?;
        let (mut squeeze, mut sent_changes, mut sent_packs) = (route.compression(), 0, 0);
        loop {
            poll::wait(&[(conn.as_raw_fd(), Interest::Read)], None)?;
            let request: Request = read_frame(&mut conn, REQUEST_LIMIT)?;
            let process = Path::new("/proc").join(request.tid.to_string());
            // The thread has made no request since the last check, so it has the same view.
            if !request.is_renewal() && !self.view.is_that_of(request.tid) {
                write_frame(&mut conn, &Update::default())?;
                continue;
            }
            let wanted = request.survey().map(|(path, opened)| {
                let cwd = fs::read_link(process.join("cwd")).unwrap_or_default();
                let complete = |path: &[u8]| {
                    let path = cwd.join(OsStr::from_bytes(path));
                    // A dead file server must block only this host, and so not under the lock.
                    drop(path.metadata());
                    path
                };
                Wanted {
                    path: complete(path),
                    opened: Vec::from_iter(
                        opened.iter().map(|it| (complete(&it.path), it.version)),
                    ),
                }
            });
            let mut manifest = self.manifest();
            if let Some(wanted) = wanted {
                manifest.add(&wanted, home);
            }
            manifest.registry.synchronize();
            let changes = manifest.registry.changes()[sent_changes..].to_vec();
            let (packs, files) = match request.is_renewal() {
                true => Default::default(),
                false => manifest.packs.since(sent_packs),
            };
            drop(manifest);
            sent_changes += changes.len();
            sent_packs += packs.len();
            let (late, early): (Vec<_>, _) = files.into_iter().partition(|it| it.follows_table);
            let offers = Vec::from_iter(early.chunks(MAX_FILES).chain(late.chunks(MAX_FILES)));
            let update = Update {
                applies: true,
                changes,
                packs,
                offers: offers.len(),
            };
            write_frame(&mut conn, &update)?;
            for offer in offers {
                let mut provider = Provider::new(conn, squeeze.as_mut());
                offer.iter().for_each(|it| it.add_to(&mut provider));
                provider.serve()?;
            }
        }
    }
}

impl Manifest {
    fn add(&mut self, wanted: &Wanted, home: Ipv4Addr) {
        if self.packs.is_full() || self.registry.polls_many() && !is_installed(&wanted.path) {
            return;
        }
        self.registry.synchronize();
        if self.registry.is_storage_blocked() {
            return;
        }
        let mut survey = Survey::new(&mut self.registry, home);
        self.selection.add(&mut survey, wanted);
        let all = survey.end();
        let sum = |count: fn(&Found) -> usize| all.iter().map(count).sum::<usize>();
        log::debug!(
            "{}: {} entries, {} bytes, {} libraries",
            wanted.path.display(),
            sum(|it| it.shared.entries.len() + it.others.entries.len()),
            sum(|it| it.size() as usize),
            sum(|it| it.libraries.len())
        );
        for found in all {
            let (mut libraries, packs) = (found.libraries, &mut self.packs);
            for (draft, is_shared) in [(found.shared, true), (found.others, false)] {
                if !draft.entries.is_empty() {
                    packs.add(draft, is_shared, std::mem::take(&mut libraries), home);
                }
            }
        }
    }
}
