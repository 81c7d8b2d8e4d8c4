//! What saved processes had open, opened again by the process that is to make them: each inherits all of it, and takes its own.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use super::record::SavedTree;
use super::{
    Descriptor, Member, Opened, Thing, Tree, Watched, What, anonymous, is_passing, sockets,
};
use crate::home::checkpoint::saved::files::{
    duplicate_memfd, for_a_copy, is_terminal, is_writable_memfd, open_as,
};
use crate::home::checkpoint::saved::stamp;
use crate::image::format::areas::MEMORY_DIR;
use crate::sys::abi::ENXIO;
use crate::sys::anonymous::list_add;
use crate::sys::{connections, numbers, pipe, process, pty, unix};

const TERMINAL: &str = "/dev/tty";
const NOTHING: &str = "/dev/null";

/// Opens all, by the numbers of [`Tree::thing_at`] and [`Tree::opened_at`]; `others` are files in place of some that the first process had by
/// these descriptors.
///
/// # Errors
///
/// Which could not be opened, and why.
pub fn open(saved: &SavedTree, others: &BTreeMap<i32, String>) -> io::Result<()> {
    let tree = &saved.tree;
    let about = |thing: &Thing, error: io::Error| {
        let why = format!("could not restore {:?}: {error}", thing.name);
        io::Error::new(error.kind(), why)
    };
    reserve(tree)?;
    let things = tree.things.iter().enumerate();
    let there: BTreeSet<usize> = things
        .filter(|(_, thing)| is_there(thing))
        .map(|(number, _)| number)
        .collect();
    let is_recreated = |number: &usize| match &tree.things[*number].what {
        What::Held { .. } => !there.contains(number),
        What::NamedPipe { .. } => !Path::new(&tree.things[*number].name).exists(),
        _ => false,
    };
    let recreated = Vec::from_iter((0..tree.things.len()).filter(is_recreated));
    for (number, thing) in tree.things.iter().enumerate() {
        let held = match there.contains(&number) {
            true => open_there(&thing.name).map(Some),
            false => hold(tree, number, thing),
        };
        let held = held.map_err(|error| about(thing, error))?;
        if let Some(held) = held {
            numbers::put(held, tree.thing_at(number), true)?;
        }
    }
    let made = sockets::make(tree)?;
    for (number, socket) in &made.things {
        numbers::copy(socket.as_raw_fd(), tree.thing_at(*number), true)?;
    }
    saved.contents(|number, offset, part| match made.writers.get(&number) {
        Some(end) => connections::send(end, part),
        None if there.contains(&number) => Ok(()),
        None => fill(tree, number, (offset, part)),
    })?;
    sockets::tune(tree, &made)?;
    sockets::finish(tree, &made);
    drop(made);
    for (number, opened) in tree.opened.iter().enumerate() {
        let thing = &tree.things[opened.thing];
        let first = tree.members[0].descriptors.iter();
        let first = first.filter(|descriptor| descriptor.opened == number);
        let other = first
            .filter_map(|descriptor| others.get(&descriptor.fd))
            .next();
        let file = match other {
            Some(other) => open_as(other, opened.flags, true).map(OwnedFd::from),
            None if is_original_memfd(tree, number) => duplicate_memfd(
                &tree.thing_at(opened.thing),
                for_a_copy(opened.flags),
                opened.position,
            ),
            None => reopen(tree, opened),
        };
        let file = file.map_err(|error| about(thing, error))?;
        numbers::put(file, tree.opened_at(number), true)?;
    }
    for number in recreated {
        let path = format!("/proc/self/fd/{}", tree.thing_at(number));
        stamp::restore(
            &tree.stamps,
            number,
            (&tree.things[number].name, &path),
            &io::stderr(),
        )?;
    }
    Ok(())
}

/// Whether open file `index` is the first read-write description of a memfd.
fn is_original_memfd(tree: &Tree, index: usize) -> bool {
    let thing = tree.opened[index].thing;
    let name = &tree.things[thing].name;
    let matches = |it: &Opened| it.thing == thing && is_writable_memfd(name, it.flags);
    matches(&tree.opened[index]) && !tree.opened[..index].iter().any(matches)
}

/// Takes all these numbers, so that nothing gets one of them that is opened for a moment.
fn reserve(tree: &Tree) -> io::Result<()> {
    let beyond = tree.opened_at(tree.opened.len());
    let nothing = numbers::above(&File::open(NOTHING)?, beyond)?;
    (tree.aside()..beyond).try_for_each(|fd| numbers::copy(nothing.as_raw_fd(), fd, true))
}

/// Whether a passing file has not passed.
fn is_there(thing: &Thing) -> bool {
    matches!(thing.what, What::Held { passing: true, .. })
        && fs::exists(&thing.name).unwrap_or(false)
}

fn open_there(name: &str) -> io::Result<OwnedFd> {
    let mut options = OpenOptions::new();
    let both = options.read(true).write(true).open(name);
    both.or_else(|_| File::open(name)).map(OwnedFd::from)
}

/// Makes the directories of a temporary file that have gone with it.
fn make_way(name: &str) -> io::Result<()> {
    let is_temporary = is_passing(name) || name.starts_with(MEMORY_DIR);
    match Path::new(name).parent().filter(|_| is_temporary) {
        Some(parent) => DirBuilder::new().recursive(true).mode(0o700).create(parent),
        None => Ok(()),
    }
}

/// By which a thing can be opened again and mapped; `None`: its name is enough.
fn hold(tree: &Tree, number: usize, thing: &Thing) -> io::Result<Option<OwnedFd>> {
    let both = |path: &str| pipe::both_ends(path.as_ref()).map(|file| Some(file.into()));
    match &thing.what {
        What::Outside { .. } | What::Socket(_) | What::Process(_) | What::Terminal(_) => Ok(None),
        What::Named => {
            let views = tree.members.iter().flat_map(|member| &member.views);
            let mut views = views.filter(|view| view.thing == number).peekable();
            if views.peek().is_none() {
                return Ok(None);
            }
            let writes = views.any(|view| view.prot & PROT_WRITE != 0);
            let file = OpenOptions::new()
                .read(true)
                .write(writes)
                .open(&thing.name)?;
            Ok(Some(file.into()))
        }
        What::NamedPipe { .. } => {
            if !fs::exists(&thing.name)? {
                make_way(&thing.name)?;
                pipe::make_named(&CString::new(thing.name.as_str())?)?;
            }
            both(&thing.name)
        }
        What::Pipe { room, .. } => {
            let (from, _to) = io::pipe()?;
            let held = pipe::both_ends(format!("/proc/self/fd/{}", from.as_raw_fd()).as_ref())?;
            pipe::make_room(&held, *room);
            Ok(Some(held.into()))
        }
        What::Held { bytes, mode, .. } => {
            let file = match mode {
                None => unix::memfd(c"unlinked")?,
                Some(mode) => {
                    // Who has the present one keeps it.
                    let _ = fs::remove_file(&thing.name);
                    make_way(&thing.name)?;
                    let mut options = OpenOptions::new();
                    options.read(true).write(true).create_new(true).mode(0o600);
                    let file = options.open(&thing.name)?;
                    file.set_permissions(Permissions::from_mode(*mode))?;
                    file
                }
            };
            file.set_len(*bytes)?;
            Ok(Some(file.into()))
        }
        What::Master { modes, .. } => {
            let (master, _) = pty::create()?;
            pty::set_modes(&master, modes)?;
            Ok(Some(master.into()))
        }
        what => anonymous::make(what),
    }
}

const PROT_WRITE: u32 = 2;

fn fill(tree: &Tree, number: usize, (offset, part): (u64, &[u8])) -> io::Result<()> {
    let path = format!("/proc/self/fd/{}", tree.thing_at(number));
    match tree.things[number].what {
        What::Held { .. } => OpenOptions::new()
            .write(true)
            .open(path)?
            .write_all_at(part, offset),
        What::Master { .. } => {
            // To open its name would make another one.
            let own = numbers::above(&tree.thing_at(number), tree.aside())?;
            pty::write_as_it_is(&own.into(), part)
        }
        _ => pipe::both_ends(path.as_ref())?.write_all(part),
    }
}

fn reopen(tree: &Tree, opened: &Opened) -> io::Result<OwnedFd> {
    let thing = &tree.things[opened.thing];
    let path = match thing.what {
        What::Outside { fd } if numbers::is_open(fd) => {
            let file = numbers::above(&fd, tree.aside())?;
            return Ok(file);
        }
        What::Outside { .. } if is_terminal(&thing.name) => TERMINAL,
        What::Terminal(master) => &terminal(tree, master)?,
        What::Outside { .. } | What::Process(_) => NOTHING,
        What::Socket(_)
        | What::Master { .. }
        | What::Counter { .. }
        | What::Clock { .. }
        | What::Signals(_)
        | What::List(_) => {
            let file = numbers::above(&tree.thing_at(opened.thing), tree.aside())?;
            numbers::set_flags(file.as_raw_fd(), opened.flags)?;
            return Ok(file);
        }
        What::Named if tells_of_a_process(&thing.name) => NOTHING,
        What::Named => &thing.name,
        _ => &format!("/proc/self/fd/{}", tree.thing_at(opened.thing)),
    };
    let flags = match matches!(thing.what, What::Held { .. }) || path == NOTHING {
        true => for_a_copy(opened.flags),
        false => opened.flags,
    };
    let file = match open_as(path, flags, false).map(OwnedFd::from) {
        // There is no terminal this time.
        Err(error) if error.raw_os_error() == Some(ENXIO) && path == TERMINAL => {
            open_as(NOTHING, flags, false)?.into()
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            // Whoever has started mosrun could open it.
            let has_it = |fd: &i32| {
                let there = fs::read_link(format!("/proc/self/fd/{fd}"));
                there.is_ok_and(|there| there.as_os_str() == path)
            };
            let fd = (0..tree.aside()).find(has_it).ok_or(error)?;
            numbers::above(&fd, tree.aside())?
        }
        opened => opened?,
    };
    if opened.position > 0 {
        // Devices may have none.
        let _ = numbers::seek(file.as_raw_fd(), opened.position);
    }
    Ok(file)
}

/// Whether a file is one of a process's in `/proc`.
fn tells_of_a_process(name: &str) -> bool {
    let whose = name
        .strip_prefix("/proc/")
        .and_then(|it| it.split('/').next());
    whose.is_some_and(|whose| whose == "self" || whose.parse::<i32>().is_ok())
}

/// What is of a process, and so can be opened only when all are there. `None`: it is something else, or that process is gone.
fn of_a_process(tree: &Tree, opened: &Opened) -> Option<OwnedFd> {
    let thing = &tree.things[opened.thing];
    match thing.what {
        What::Process(pid) => process::pidfd_open(pid).ok(),
        What::Named if tells_of_a_process(&thing.name) => {
            let file = open_as(&thing.name, opened.flags, false).ok()?;
            numbers::seek(file.as_raw_fd(), opened.position).ok()?;
            Some(file.into())
        }
        _ => None,
    }
}

/// The name of the terminal that a master has now.
fn terminal(tree: &Tree, master: usize) -> io::Result<String> {
    pty::terminal_of(&numbers::above(&tree.thing_at(master), tree.aside())?.into())
}

/// Gives the session that this process leads the terminal that it had.
///
/// # Errors
///
/// When that cannot be opened.
pub fn take_terminal(tree: &Tree, member: &Member) -> io::Result<()> {
    match member.terminal {
        Some(master) => pty::take(&pty::open(&terminal(tree, master)?)?),
        None => Ok(()),
    }
}

/// Has this process have what one of them had, by its numbers. All of them are there.
///
/// # Errors
///
/// When a number is above the limit.
pub fn take(tree: &Tree, member: &Member) -> io::Result<()> {
    let what = |descriptor: &Descriptor| &tree.things[tree.opened[descriptor.opened].thing].what;
    let first = tree.opened_at(0);
    for descriptor in &member.descriptors {
        if let Some(file) = of_a_process(tree, &tree.opened[descriptor.opened]) {
            numbers::put(file, descriptor.fd, descriptor.closes_on_exec)?;
            continue;
        }
        let from = first + descriptor.opened as i32;
        numbers::copy(from, descriptor.fd, descriptor.closes_on_exec)?;
    }
    for descriptor in &member.descriptors {
        if let What::List(watched) = what(descriptor) {
            let own = watched
                .iter()
                .filter(|it| !descriptor.foreign.contains(&it.fd));
            for Watched { fd, events, data } in own {
                // Another one of them may have added it.
                let _ = list_add(descriptor.fd, *fd, *events, *data);
            }
        }
    }
    Ok(())
}
