//! `mos-software`, which keeps one job's manifest of installed software and tells its hosts of
//! changes. See `docs/internals/software.md`.
//!
//! The warden starts it for the first host that asks, and passes it each connection. It has a thread
//! for each, and one that keeps the inotify queue short.

mod imports;
mod installed;
mod packs;
mod polling;
mod registry;
mod selection;
mod survey;

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use self::installed::is_installed;
use self::packs::Packs;
use self::registry::Registry;
use self::selection::Selection;
use self::survey::Wanted;
use crate::cache::protocol::MAX_FILES;
use crate::cache::provider::Provider;
use crate::cache::software::{REQUEST_LIMIT, Request, ServiceFd, Update, Welcome};
use crate::migrate::limit_silence;
use crate::migrate::route::Delivery;
use crate::sys::poll::{self, Interest};
use crate::sys::{socket, unix};
use crate::wire::frame::{read_frame, write_frame};

/// Events are read in batches, since each open of a watched file at home causes some.
const EVENT_INTERVAL: Duration = Duration::from_millis(20);

struct Manifest {
    registry: Registry,
    selection: Selection,
    packs: Packs,
}

struct Service {
    manifest: Mutex<Manifest>,
    view: View,
    welcome: Welcome,
}

/// What determines the result of a lookup, apart from the working directory.
#[derive(PartialEq)]
struct View {
    credentials: Vec<String>,
    security_label: Option<Vec<u8>>,
    /// The root directory, and the mount and user namespaces.
    inodes: [Option<(u64, u64)>; 3],
    root: std::path::PathBuf,
}

impl View {
    fn of(process: &Path) -> io::Result<View> {
        const FIELDS: [&str; 4] = ["Uid:", "Gid:", "Groups:", "CapEff:"];
        let status = fs::read(process.join("status"))?;
        let status = String::from_utf8_lossy(&status);
        let is_credential = |line: &&str| FIELDS.iter().any(|it| line.starts_with(it));
        let inode = |name| fs::metadata(process.join(name)).ok();
        Ok(View {
            credentials: Vec::from_iter(status.lines().filter(is_credential).map(str::to_owned)),
            security_label: fs::read(process.join("attr/current")).ok(),
            inodes: ["root", "ns/mnt", "ns/user"]
                .map(|it| inode(it).map(|it| (it.dev(), it.ino()))),
            root: fs::read_link(process.join("root"))?,
        })
    }
}

/// Serves the connections that `warden` passes, until it and all of them are closed.
pub(crate) fn serve(warden: &UnixStream) -> io::Result<()> {
    unix::raise_file_limit()?;
    let registry = Registry::new()?;
    let (events, probe) = (registry.events_fd(), warden.as_raw_fd());
    let service = Arc::new(Service {
        manifest: Mutex::new(Manifest {
            registry,
            selection: Selection::default(),
            packs: Packs::default(),
        }),
        view: View::of("/proc/self".as_ref())?,
        welcome: Welcome {
            pid: std::process::id() as i32,
            probe: (ServiceFd(probe), rustix::fs::fstat(warden)?.st_ino),
        },
    });
    let reader = Arc::clone(&service);
    std::thread::Builder::new().spawn(move || {
        while poll::wait(&[(events, Interest::Read)], None).is_ok() {
            reader.manifest().registry.read_events();
            std::thread::sleep(EVENT_INTERVAL);
        }
    })?;
    std::thread::scope(|scope| {
        while let (1, conn) = socket::recv_with_fd(warden, &mut [0])? {
            let (Some(conn), service) = (conn, &service) else {
                continue;
            };
            std::thread::Builder::new().spawn_scoped(scope, move || {
                if let Err(error) = service.serve_host(&conn.into()) {
                    log::debug!("the connection to a host has ended: {error}");
                }
            })?;
        }
        Ok(())
    })
}

impl Service {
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
            if !View::of(&process).is_ok_and(|it| it == self.view) {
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
            let (packs, files) = manifest.packs.since(sent_packs);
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
        let found = survey::run(&mut self.registry, &mut self.selection, wanted, home);
        log::debug!(
            "{}: {} entries, {} bytes, {} libraries",
            wanted.path.display(),
            found.shared.entries.len() + found.others.entries.len(),
            found.shared.size() + found.others.size(),
            found.libraries.len()
        );
        let (mut libraries, packs) = (found.libraries, &mut self.packs);
        for (draft, is_shared) in [(found.shared, true), (found.others, false)] {
            if !draft.entries.is_empty() {
                packs.add(draft, is_shared, std::mem::take(&mut libraries), home);
            }
        }
    }
}
