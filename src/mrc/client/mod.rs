//! The FUSE filesystem of one export, on the target.
//!
//! The kernel caches file data and the names of directories. Other names and all attributes are
//! cached here, where they can be invalidated at once. Every open asks the server. If it shows that
//! the preceding lookup was out of date, `ESTALE` makes the kernel repeat the path resolution.
//!
//! Operations block, each on one of the session's threads. Lock order: `paths`, an open file's
//! locks, `state`. `state` is never held while waiting for a reply or calling the kernel.

mod cache;
mod convert;
mod directories;
mod files;
mod fuse;
mod inodes;
mod locks;
mod lookups;
mod names;
mod open;
mod originals;
mod owners;
mod readahead;
mod rpc;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use fuser::{Config, Errno, MountOption, Notifier, Session};

use super::protocol::{Handle, Request};
use super::{Access, background, lock};
pub use owners::Owners;
use rpc::Pending;
pub use rpc::{Connection, Remote};

/// The number of operations that can wait for the server at the same time.
const THREADS: usize = 16;

type Result<T> = std::result::Result<T, Errno>;

struct Client {
    remote: Remote,
    owners: Arc<Owners>,
    /// Held shared from building a path until the reply is recorded, and exclusively by a rename.
    paths: RwLock<()>,
    state: Mutex<State>,
    kernel: OnceLock<Notifier>,
}

struct State {
    inodes: inodes::Inodes,
    cache: cache::Cache,
    files: HashMap<Handle, Arc<files::OpenFile>>,
    directories: directories::Directories,
    lookups: lookups::Lookups,
    originals: originals::Originals,
    retries: open::Retries,
    waiters: locks::Waiters,
}

/// Mounts an export, with `fusermount3` if necessary, and serves it until the process exits.
pub fn mount(remote: Remote, owners: Arc<Owners>, path: &Path, access: Access) -> io::Result<()> {
    let client = Arc::new(Client {
        remote,
        owners,
        paths: RwLock::new(()),
        state: Mutex::new(State {
            inodes: inodes::Inodes::new(),
            cache: cache::Cache::new(),
            files: HashMap::new(),
            directories: Default::default(),
            lookups: Default::default(),
            originals: Default::default(),
            retries: Default::default(),
            waiters: Default::default(),
        }),
        kernel: OnceLock::new(),
    });
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    config.mount_options = vec![
        MountOption::FSName("mrc".into()),
        MountOption::NoDev,
        MountOption::NoSuid,
        match access {
            Access::ReadOnly => MountOption::RO,
            Access::ReadWrite => MountOption::RW,
        },
    ];
    let session = Session::new(fuse::Adapter(Arc::clone(&client)), path, &config)?;
    client.kernel.get_or_init(|| session.notifier());
    background(Box::new(move || drop(session.run())))
}

impl Client {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn hold_paths(&self) -> RwLockReadGuard<'_, ()> {
        self.paths.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request and waits for the reply.
    fn call(&self, request: Request) -> Pending {
        let reply = self.remote.send(request);
        if reply.done() == Err(Errno::ESTALE) {
            self.state().cache.clear();
        }
        reply
    }
}
