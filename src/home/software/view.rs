//! Which processes a service can speak for, and which jobs share one.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use crate::config::Paths;
use crate::sys::limits::{self, RLIMIT_AS, RLIMIT_CPU, RLIMIT_DATA, RLIMIT_FSIZE, RLIMIT_NOFILE};
use crate::sys::{same_user, socket};

/// What determines the result of a lookup, apart from the working directory.
#[derive(Debug, PartialEq)]
pub(super) struct View {
    credentials: Credentials,
    /// The root directory, and the mount and user namespaces.
    inodes: [Option<(u64, u64)>; 3],
    root: PathBuf,
}

#[derive(Debug, PartialEq)]
struct Credentials {
    ids: Vec<String>,
    security_label: Option<Vec<u8>>,
}

impl Credentials {
    fn of(process: &Path) -> io::Result<Credentials> {
        const FIELDS: [&str; 4] = ["Uid:", "Gid:", "Groups:", "CapEff:"];
        let status = fs::read(process.join("status"))?;
        let status = String::from_utf8_lossy(&status);
        let is_id = |line: &&str| FIELDS.iter().any(|it| line.starts_with(it));
        Ok(Credentials {
            ids: Vec::from_iter(status.lines().filter(is_id).map(str::to_owned)),
            security_label: fs::read(process.join("attr/current")).ok(),
        })
    }
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|it| (it.dev(), it.ino()))
}

impl View {
    pub(super) fn of(process: &Path) -> io::Result<View> {
        Ok(View {
            credentials: Credentials::of(process)?,
            inodes: ["root", "ns/mnt", "ns/user"].map(|it| inode(&process.join(it))),
            root: fs::read_link(process.join("root"))?,
        })
    }

    pub(super) fn is_that_of(&self, pid: i32) -> bool {
        View::of(&Path::new("/proc").join(pid.to_string())).is_ok_and(|it| it == *self)
    }
}

/// The abstract socket address of the service that suits the calling warden. It depends on the cgroups
/// and resource limits too, since these may end the service for the sake of another job.
pub(crate) fn service_name() -> io::Result<String> {
    const LIMITS: [u32; 5] = [
        RLIMIT_AS,
        RLIMIT_CPU,
        RLIMIT_DATA,
        RLIMIT_FSIZE,
        RLIMIT_NOFILE,
    ];
    let own = Path::new("/proc/self");
    let key = (
        View::of(own)?,
        ["exe", "ns/pid"].map(|it| inode(&own.join(it))),
        fs::read(own.join("cgroup")).ok(),
        LIMITS.map(|it| limits::own(it).ok()),
        Paths::from_env().root().to_owned(),
    );
    let digest = blake3::hash(format!("{key:?}").as_bytes());
    Ok(format!("mos-software-{}", digest.to_hex()))
}

/// Whether a warden could read all that this process can. Its [`View`] is hidden unless it is dumpable,
/// but the IDs of its mounts show its namespace and root.
pub(super) fn has_same_access(warden: &UnixStream) -> io::Result<bool> {
    let access = |name: &str| {
        let process = Path::new("/proc").join(name);
        let mounts = fs::read(process.join("mountinfo"))?;
        io::Result::Ok((Credentials::of(&process)?, mounts))
    };
    Ok(same_user::is_peer_of(warden)
        && access(&socket::peer_pid(warden)?.to_string())? == access("self")?)
}
