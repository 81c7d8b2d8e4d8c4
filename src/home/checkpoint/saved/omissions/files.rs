//! The allow-lists for open files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use rustix::fs::{Access, OFlags, access, fcntl_get_seals, flistxattr, major, statfs};
use rustix::io::Errno;

use super::{Omissions, fields, is_readable, refusal};
use crate::home::checkpoint::saved::files::is_terminal;
use crate::home::checkpoint::saved::identity::{is_unlinked, proc_owner};
use crate::sys::connections::{self, DATAGRAM, UNIX};
use crate::sys::{locks, process, procfs, socket, tracked, unix};

/// The lines of fdinfo that are restored, identify the file, or are examined elsewhere.
const KNOWN_FIELDS: &str = "pos,flags,mnt_id,ino,lock,scm_fds,tty-index,tfd,sigmask,Pid,NSpid,\
    eventfd-count,eventfd-id,eventfd-semaphore,clockid,it_value,it_interval";

/// The flags that take effect again when a file is reopened.
const RESTORED_FLAGS: OFlags = OFlags::RWMODE
    .union(OFlags::APPEND)
    .union(OFlags::NONBLOCK)
    .union(OFlags::SYNC)
    .union(OFlags::DIRECT)
    .union(OFlags::TMPFILE)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NOATIME)
    .union(OFlags::CLOEXEC)
    .union(OFlags::PATH)
    .union(O_LARGEFILE);
/// The C library defines it as 0.
const O_LARGEFILE: OFlags = OFlags::from_bits_retain(0o10_0000);
/// `/dev/null`, `/dev/zero`, `/dev/urandom` and the like, which can simply be reopened.
const MEMORY_DEVICES: u32 = 1;

/// One file descriptor of the job.
pub(super) struct OpenFile {
    pid: i32,
    fd: i32,
    name: String,
    link: String,
    info: String,
    flags: OFlags,
    metadata: fs::Metadata,
}

impl OpenFile {
    /// Skips descriptors that are closed meanwhile, and those that a restart replaces.
    pub(super) fn all(pid: i32, inherited: &[String]) -> impl Iterator<Item = OpenFile> {
        let tid = procfs::living(pid);
        let fds = procfs::fds(pid).unwrap_or_default().into_iter();
        let fds =
            fds.filter(|(_, name)| name.starts_with("anon_inode:") || !inherited.contains(name));
        fds.filter_map(move |(fd, name)| {
            let link = format!("/proc/{tid}/fd/{fd}");
            let info = procfs::facts(pid, fd).ok()?;
            let flags = OFlags::from_bits_retain(procfs::how_open(&info).ok()?.0);
            let metadata = fs::metadata(&link).ok()?;
            Some(OpenFile {
                pid,
                fd,
                name,
                link,
                info,
                flags,
                metadata,
            })
        })
    }

    /// Fails if saving the file would disturb the job, or if a restart could not recreate it.
    pub(super) fn check(&self) -> io::Result<()> {
        const MQUEUE: i64 = 0x1980_0202;
        const SECRETMEM: i64 = 0x5345_434d;
        let (kind, unlinked) = (self.metadata.file_type(), is_unlinked(&self.name));
        let held = fields(&self.info).filter(|(name, _)| *name == "lock");
        let what = if held.count() > locks::parse(&self.info).len() {
            // Opening the file would block, and send its holder a signal that is fatal by default.
            "a file with a lease"
        } else if kind.is_fifo() && self.flags.contains(OFlags::DIRECT) {
            "a pipe in packet mode"
        } else if unlinked && kind.is_char_device() && !is_terminal(&self.name) {
            "a removed device"
        } else {
            match unlinked.then(|| statfs(&self.link).map(|it| it.f_type)) {
                Some(Ok(MQUEUE)) => "a POSIX message queue",
                Some(Ok(SECRETMEM)) => "secret memory",
                _ => return Ok(()),
            }
        };
        Err(refusal(format!(
            "descriptor {} of process {} is {what}",
            self.fd, self.pid
        )))
    }

    /// `saved` lists the processes in the checkpoint.
    fn omitted(&self, saved: &[i32]) -> Vec<String> {
        let (name, kind) = (&self.name, self.metadata.file_type());
        let is_tty = is_terminal(name) || name.ends_with("/ptmx");
        if kind.is_char_device() && !is_tty && major(self.metadata.rdev()) != MEMORY_DEVICES {
            return vec![format!("the state of device {name:?}")];
        }
        let mut found =
            Vec::from_iter(fields(&self.info).filter_map(|it| omitted_field(it, saved)));
        let unknown = self.flags.difference(RESTORED_FLAGS | OFlags::ASYNC).bits();
        if unknown != 0 {
            found.push(format!("file status flags {unknown:#o}"));
        }
        if proc_owner(name).is_some_and(|pid| !saved.contains(&pid) || is_unlinked(name)) {
            found.push(format!("the open file {name:?}"));
        }
        if self.is_inaccessible() && !is_tty {
            found.push(format!("the permission to reopen {name:?}"));
        }
        let Ok(file) = tracked::copy_of_descriptor(self.pid, self.fd) else {
            return found;
        };
        // A terminal's owner may have been set by an earlier program of the login session.
        if self.flags.contains(OFlags::ASYNC) || !is_tty && procfs::sends_signals(&file) {
            found.push("the signal-driven I/O".into());
        }
        let default_seals = || fcntl_get_seals(unix::memfd(c"default").ok()?).ok();
        if name.starts_with("/memfd:") && fcntl_get_seals(&file).ok() != default_seals() {
            found.push("the memfd seals".into());
        }
        if kind.is_socket() {
            found.extend(omitted_by_socket(&file));
            // The mover is the peer of the channel.
            let is_known = |pid| saved.contains(&pid) || pid == process::pid();
            if socket::peer(&file).is_ok_and(|it| it.uid != u32::MAX && !is_known(it.pid)) {
                found.push("the peer credentials of a socket".into());
            }
        } else if kind.is_file() && is_unlinked(name) && has_user_xattrs(&file) {
            found.push(format!("the extended attributes of {name:?}"));
        }
        found
    }

    /// Standard streams are exempt, because the caller of `mosrun -R` can open them.
    fn is_inaccessible(&self) -> bool {
        let needed = match self.flags & (OFlags::RWMODE | OFlags::PATH) {
            OFlags::RDONLY => Access::READ_OK,
            OFlags::WRONLY => Access::WRITE_OK,
            OFlags::RDWR => Access::READ_OK | Access::WRITE_OK,
            _ => Access::EXISTS,
        };
        self.fd > 2
            && self.name.starts_with('/')
            && access(&self.name, needed) == Err(Errno::ACCESS)
    }

    /// For each entry of an epoll instance, whether this process has its file under the same number.
    fn epoll_entries(&self) -> Vec<bool> {
        let mut seen = BTreeMap::new();
        let is_open = |entry: procfs::Listed| {
            let nth = *seen
                .entry(entry.fd)
                .and_modify(|count| *count += 1)
                .or_insert(0);
            let is_target =
                || procfs::is_epoll_target(self.pid, self.fd, entry.fd, nth) != Some(false);
            // All eventfds, timerfds and epoll instances share one inode.
            tracked::file_of(self.pid, entry.fd).is_ok_and(|(_, inode)| inode == entry.inode)
                && (entry.inode != self.metadata.ino() || is_target())
        };
        procfs::listed(&self.info)
            .into_iter()
            .flatten()
            .map(is_open)
            .collect()
    }
}

fn has_user_xattrs(file: &OwnedFd) -> bool {
    let mut list = vec![0u8; 1 << 16];
    let len = flistxattr(file, &mut list[..]).unwrap_or(0);
    list[..len]
        .split(|it| *it == 0)
        .any(|name| name.starts_with(b"user."))
}

fn omitted_field((name, value): (&str, &str), saved: &[i32]) -> Option<String> {
    Some(match (name, value) {
        ("ticks", "0" | "1") | ("settime flags", "00" | "01") => return None,
        ("ticks", _) => "the expiration count of a timerfd".into(),
        ("settime flags", _) => "TFD_TIMER_CANCEL_ON_SET on a timerfd".into(),
        ("Pid", _) if !value.parse().is_ok_and(|pid| saved.contains(&pid)) => {
            "the target of a pidfd".into()
        }
        _ if KNOWN_FIELDS.split(',').any(|known| known == name) => return None,
        _ => format!("the fdinfo field {name:?}"),
    })
}

fn omitted_by_socket(socket: &OwnedFd) -> Vec<String> {
    const TCP: i32 = 6;
    const UDP: i32 = 17;
    const MPTCP: i32 = 262;
    let Ok((domain, kind, protocol)) = connections::kind(socket) else {
        return Vec::new();
    };
    if domain != UNIX && ![TCP, UDP, MPTCP].contains(&protocol) {
        return vec![format!("the state of socket protocol {protocol}")];
    }
    let options = connections::unsaved_options(socket).into_iter();
    let mut found = Vec::from_iter(
        options.map(|(level, name)| format!("socket option {name} at level {level}")),
    );
    if connections::has_error(socket) {
        found.push("a pending error on a socket".into());
    } else if connections::listens(socket).unwrap_or(false) && is_readable(socket) {
        found.push("an unaccepted connection to a socket".into());
    } else if domain != UNIX && kind == DATAGRAM && is_readable(socket) {
        found.push("the unread datagrams or shutdown state of a UDP socket".into());
    }
    found
}

impl Omissions {
    /// Private mappings are restored as anonymous memory, which later writes to the file do not reach.
    pub(super) fn add_private_mappings(&mut self, files: &[OpenFile], saved: &[i32]) {
        let written = files
            .iter()
            .filter(|it| it.fd > 2 && it.metadata.is_file() && it.flags.intersects(OFlags::RWMODE));
        let written = BTreeSet::from_iter(written.map(|it| (it.metadata.ino(), &it.name)));
        for &pid in saved.iter().filter(|_| !written.is_empty()) {
            for map in procfs::maps(pid).unwrap_or_default() {
                if !map.shared && written.contains(&(map.inode, &map.name)) {
                    self.add(
                        pid,
                        &format!("the link between {:?} and a private mapping", map.name),
                    );
                }
            }
        }
    }

    /// Examines the `files` of the stopped processes `saved`.
    pub(super) fn add_files(&mut self, files: &[OpenFile], saved: &[i32]) {
        // Any process that shares an epoll instance can restore an entry.
        let (mut restored, mut missing) = (BTreeSet::new(), BTreeMap::new());
        for file in files {
            for what in file.omitted(saved) {
                self.add(file.pid, &what);
            }
            let entries = file.info.split_once("tfd:").map(|(_, entries)| entries);
            let instance = BuildHasherDefault::<DefaultHasher>::new().hash_one(entries);
            for (index, is_open) in file.epoll_entries().into_iter().enumerate() {
                if is_open {
                    restored.insert((instance, index));
                } else {
                    missing.insert((instance, index), file.pid);
                }
            }
        }
        for (_, pid) in missing
            .iter()
            .filter(|(entry, _)| !restored.contains(entry))
        {
            self.add(*pid, "an epoll entry for a closed descriptor");
        }
    }
}
