//! Calls of the tree that name private files, or make files grow.

use std::ffi::{CString, OsStr};
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use crate::home::filter;
use crate::home::private::Lead;
use crate::home::private::storage::{BLOCK, Storage};
use crate::home::warden::notify;
use crate::home::warden::state::Warden;
use crate::sys::abi::{EINVAL, ENOSPC, EOPNOTSUPP, EPERM, EXDEV, O_APPEND};
use crate::sys::named::{self, Does, Named};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, procfs, tracked, unix};
use crate::syscall::{GROWING, Growth, ProcessMemory, grows};
use crate::wire::ctl::{LENT, STAYS};

const LONGEST_PATH: usize = 4096;

/// Whether a call of a tree with private files is for the warden; all others go on natively.
pub fn concerns_warden(storage: &Storage, call: &Notification) -> bool {
    let nr = call.nr as u64;
    if GROWING.contains(&nr) {
        let growth = grows(nr, &call.args, &ProcessMemory(call.pid));
        return growth.is_some_and(|growth| !storage.takes(growth.bytes));
    }
    let Some(named) = named::find(nr) else {
        return true;
    };
    is_private(storage, call, named)
        || filter::may_ask(nr, &call.args) && notify::concerns_warden(call)
}

/// Whether a call is made here. Names that belong to a private directory which is open lead there natively; only what may not be there is seen to.
fn is_private(storage: &Storage, call: &Notification, named: &'static Named) -> bool {
    names(call, named).any(|(at, name)| {
        storage.names.lead(&name).is_some()
            || named.does == Does::Special && beside(storage, call, named, (at, &name)).is_some()
    })
}

/// The names in a call and which arguments they are, as far as they can be read.
fn names(call: &Notification, named: &'static Named) -> impl Iterator<Item = (usize, Vec<u8>)> {
    let (pid, args) = (call.pid, call.args);
    let name = move |at: &usize| Some((*at, mem::read_string(pid, args[*at], LONGEST_PATH).ok()?));
    named.names.iter().filter_map(name)
}

/// Where the file is whose name belongs to a private directory that the process has open.
fn beside(
    storage: &Storage,
    call: &Notification,
    named: &Named,
    (at, name): (usize, &[u8]),
) -> Option<CString> {
    let directory = call.args[named.directory_of(at)?] as i32;
    if directory < 0 || name.starts_with(b"/") {
        return None;
    }
    let path = procfs::descriptor(call.pid, directory).ok()?;
    let path = Some(path).filter(|path| storage.has(path))?;
    CString::new([path.as_bytes(), b"/", name].concat()).ok()
}

fn failed(error: &io::Error) -> Response {
    Response::Error(error.raw_os_error().unwrap_or(EINVAL))
}

impl Warden {
    /// Answers a call that is about private files; false: it is another one.
    ///
    /// # Errors
    ///
    /// Those of the listener.
    pub fn private_call(&mut self, call: &Notification) -> io::Result<bool> {
        let Some(storage) = self.private.clone() else {
            return Ok(false);
        };
        let nr = call.nr as u64;
        let response = match named::find(nr) {
            Some(named) => {
                if !is_private(&storage, call, named) {
                    return Ok(false);
                }
                let paths = names(call, named).map(|(at, name)| {
                    let path = storage.path(&name);
                    path.or_else(|| beside(&storage, call, named, (at, &name)))
                });
                match paths.collect::<Option<Vec<CString>>>() {
                    Some(paths) => self.make_private(&storage, call, (named, &paths)),
                    None => Some(Response::Error(EXDEV)),
                }
            }
            None if GROWING.contains(&nr) => Some(self.let_grow(&storage, call)),
            None => return Ok(false),
        };
        if let Some(response) = response {
            self.listener.send(call.id, response)?;
        }
        Ok(true)
    }

    /// Makes a call with private files; `None`: it has been answered.
    fn make_private(
        &self,
        storage: &Storage,
        call: &Notification,
        (named, paths): (&Named, &[CString]),
    ) -> Option<Response> {
        // What it makes has the modes that the program would give it.
        let umask = procfs::status(call.pid).map_or(0o077, |status| status.umask);
        unix::umask(umask);
        let made = match named.does {
            Does::Open => {
                storage.begin();
                return match self.open_private(call, named, &paths[0]) {
                    Ok(()) => None,
                    Err(error) => Some(failed(&error)),
                };
            }
            Does::Other => named::make(call.pid, named, call.args, paths),
            Does::ReadLink => match fs::symlink_metadata(OsStr::from_bytes(paths[0].as_bytes())) {
                Ok(_) => return Some(Response::Error(EINVAL)),
                Err(error) => Err(error),
            },
            Does::Special => return Some(Response::Error(EPERM)),
            Does::Attributes => return Some(Response::Error(EOPNOTSUPP)),
        };
        Some(made.map_or_else(|error| failed(&error), Response::Value))
    }

    fn open_private(&self, call: &Notification, named: &Named, path: &CString) -> io::Result<()> {
        let how = named::flags(call.pid, named, &call.args)?;
        let file = named::open(path, how)?;
        let closes = named::closes_on_exec(how.0);
        self.listener.answer_with(call.id, file.as_fd(), closes)
    }

    /// Whether a file may grow by what a call writes: no tree has more private files than it is granted.
    fn let_grow(&mut self, storage: &Storage, call: &Notification) -> Response {
        let growth = grows(call.nr as u64, &call.args, &ProcessMemory(call.pid));
        let (Some(mut growth), Ok(pid)) = (growth, tracked::tgid(call.pid)) else {
            return Response::Continue;
        };
        if let Some(source) = growth.source {
            growth.bytes = growth.bytes.min(most_from(pid, source));
        }
        let path = procfs::descriptor(pid, growth.fd);
        let private = path.is_ok_and(|path| storage.has(&path));
        if private || storage.is_stale() {
            self.refresh();
            storage.count(self.procs.keys().copied());
        }
        match !private || storage.takes(growth.bytes) || has_room(pid, &growth).unwrap_or(false) {
            true => Response::Continue,
            false => Response::Error(ENOSPC),
        }
    }

    /// Whether a guest may have the contents of the file behind its descriptor: it is a private one, which no other process and no other descriptor has.
    pub fn lends_private(&mut self, pid: i32, fd: i32) -> Response {
        let path = procfs::descriptor(pid, fd).unwrap_or_default();
        if !self
            .private
            .as_ref()
            .is_some_and(|storage| storage.has(&path))
        {
            return Response::Value(0);
        }
        self.refresh();
        let alone = self
            .procs
            .keys()
            .all(|other| *other == pid || !self.alive(*other));
        let file = |fd: i32| {
            let facts = fs::metadata(format!("/proc/{pid}/fd/{fd}"));
            facts.map(|facts| (facts.dev(), facts.ino())).ok()
        };
        let (own, all) = (file(fd), procfs::descriptors(pid).unwrap_or_default());
        let twice = all
            .into_iter()
            .any(|other| other != fd && file(other) == own);
        Response::Value(if alone && !twice { LENT } else { STAYS })
    }

    /// Whether the name at this address of a program is that of a private directory, or within one.
    pub fn is_private(&self, pid: i32, at: u64) -> Response {
        let private = self.private.as_ref().is_some_and(|storage| {
            let name = mem::read_string(pid, at, LONGEST_PATH);
            name.is_ok_and(|name| matches!(storage.names.lead(&name), Some(Lead::Inside(..))))
        });
        Response::Value(private.into())
    }
}

/// The most that a transfer from a descriptor can move at once.
fn most_from(pid: i32, fd: i32) -> u64 {
    /// A pipe has no more.
    const OTHERS: u64 = 1 << 20;
    let facts = fs::metadata(format!("/proc/{pid}/fd/{fd}"));
    facts
        .ok()
        .filter(Metadata::is_file)
        .map_or(OTHERS, |facts| facts.len())
}

/// Whether a file has space already where a call writes.
fn has_room(pid: i32, growth: &Growth) -> io::Result<bool> {
    let (flags, position) = procfs::open_file(pid, growth.fd)?;
    let facts = fs::metadata(format!("/proc/{pid}/fd/{}", growth.fd))?;
    let end = growth
        .offset
        .unwrap_or(position)
        .saturating_add(growth.bytes);
    let whole = facts.blocks() * BLOCK >= facts.len();
    Ok(whole && end <= facts.len() && u64::from(flags) & O_APPEND == 0)
}
