//! Processes that were saved together go on: mosrun opens what they had, makes each by its number from its own parent, and has a mover make them what
//! they were. Then it waits for the first one.

use std::cell::Cell;
use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use super::apart;
use super::asking::{Others, ask};
use super::attend::{Attendant, end_by};
use crate::home::checkpoint::restore::ARE_THERE;
use crate::home::checkpoint::saved::options::Overrides;
use crate::home::checkpoint::saved::relocation::Relocation;
use crate::home::checkpoint::saved::tree::record::SavedTree;
use crate::home::checkpoint::saved::tree::{Member, Tree, reopen, restorable};
use crate::home::interface::{DONE_AT_HOME, RESTART};
use crate::home::launch::{self, Options};
use crate::sys::launch::{NOT_STARTED, interface_open};
use crate::sys::limits::{self, RLIMIT_NOFILE};
use crate::sys::{numbers, process, terminal, unix};
use crate::wire::again::next_number;

/// How long a number is tried that others take in between.
const PATIENCE: Duration = Duration::from_secs(10);
/// What a process says that is as far as the others are to be.
const READY: &str = "";

/// Has all of them go on, and gives the exit status of the first one when that has ended.
///
/// # Errors
///
/// In words, when they do not go on.
pub fn restart(
    file: File,
    saved: SavedTree,
    others: &Others,
    node: Option<Ipv4Addr>,
    overrides: Overrides,
) -> io::Result<i32> {
    let Err(why) = apart::must_be_free(&saved.tree) else {
        return restart_here(file, saved, others, node, overrides);
    };
    let tree = saved.tree.clone();
    let ended = apart::run(&tree, || restart_here(file, saved, others, node, overrides));
    ended.map_err(|error| {
        io::Error::other(format!(
            "{why}; creating a pid namespace also failed: {error}"
        ))
    })
}

fn restart_here(
    file: File,
    saved: SavedTree,
    others: &Others,
    node: Option<Ipv4Addr>,
    overrides: Overrides,
) -> io::Result<i32> {
    let beyond = saved.tree.opened_at(saved.tree.opened.len());
    let (files, hard) = limits::own(RLIMIT_NOFILE)?;
    limits::set_own(RLIMIT_NOFILE, (hard, hard))?;
    // All numbers below are for what they had open.
    let (own, checkpoint) = (
        numbers::above(&file, beyond)?,
        numbers::above(&file, beyond)?,
    );
    drop(saved);
    let mut saved = SavedTree::open(own.into())?;
    Relocation::apply_to_tree(&mut saved.tree, &file);
    drop(file);
    let first = &saved.tree.members[0];
    let unsupported = first.settings.unsupported;
    let options = Options {
        unsupported: (unsupported != DONE_AT_HOME).then_some(unsupported as u8),
        ..Options::default()
    };
    let until_then = launch::enter_until(&options, beyond)?;
    // Within an older tree, nothing else keeps its children here until they are what they were.
    interface_open("lock", 1, 1)?;
    reopen::open(&saved, others)?;
    let (waiting, attendant) = {
        let nursery = Nursery::new(&saved.tree, files)?;
        nursery.make(0)?;
        for (at, member) in saved.tree.members.iter().enumerate().skip(1) {
            if member.parent == 0 {
                nursery.make_orphan(at)?;
            }
        }
        if let Some(last) = nursery.last.get() {
            // Numbers should not come again soon.
            next_number(last + 1)?;
        }
        // A pipe of which they have closed one end must be so when they go on.
        let aside = saved.tree.aside();
        if aside < beyond {
            process::close_range(aside as u32, beyond as u32 - 1)?;
        }
        let front = (first.group == first.pid).then_some(first.foreground);
        (nursery.raise()?, Attendant::new(first.pid, front)?)
    };
    if let Some(node) = node {
        interface_open(RESTART, 2, u32::from(node).into())?;
    }
    let said = ask(checkpoint, beyond, None, overrides)?;
    if said != ARE_THERE {
        return Err(io::Error::other(said));
    }
    drop((waiting, saved, until_then));
    attendant.attend()
}

/// Makes the processes. Each says when it is ready, twice, and waits for the word to go on, which comes once.
struct Nursery<'a> {
    tree: &'a Tree,
    /// The soft limit of open files that they are to have.
    files: u64,
    /// The number that was given last, if it has had to be changed.
    last: Cell<Option<i32>>,
    says: PipeWriter,
    hears: PipeReader,
    says_on: [PipeWriter; 2],
    hears_on: [PipeReader; 2],
}

impl<'a> Nursery<'a> {
    fn new(tree: &'a Tree, files: u64) -> io::Result<Nursery<'a>> {
        let beyond = tree.opened_at(tree.opened.len());
        let pipe = || -> io::Result<(PipeReader, PipeWriter)> {
            let (from, to) = io::pipe()?;
            let above = |end: OwnedFd| numbers::above(&end, beyond);
            Ok((above(from.into())?.into(), above(to.into())?.into()))
        };
        let [(hears, says), first, second] = [pipe()?, pipe()?, pipe()?];
        Ok(Nursery {
            tree,
            files,
            last: Cell::new(None),
            says,
            hears,
            says_on: [first.1, second.1],
            hears_on: [first.0, second.0],
        })
    }

    /// Makes one of them, with all that it has made.
    fn make(&self, at: usize) -> io::Result<()> {
        let wanted = self.tree.members[at].pid;
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            match process::fork_numbered(wanted, || self.live(at)) {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    if self.try_make(at, wanted)? {
                        return Ok(());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
            if process::exists(wanted) {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Err(io::Error::other(format!("cannot restore pid {wanted}")))
    }

    /// By a number that somebody else says. False: another process was made in between.
    fn try_make(&self, at: usize, wanted: i32) -> io::Result<bool> {
        if self.last.get().is_none() {
            self.last.set(process::last_number().ok());
        }
        next_number(wanted)?;
        let made = process::fork(|| match process::pid() == wanted {
            true => self.live(at),
            false => 0,
        })?;
        if made != wanted {
            unix::reap(made, true)?;
        }
        Ok(made == wanted)
    }

    /// Makes one whose parent has ended before.
    fn make_orphan(&self, at: usize) -> io::Result<()> {
        let parent = process::fork(|| i32::from(self.make(at).is_err()))?;
        match unix::reap(parent, true)? {
            Some((_, unix::Ended::Exited(0))) => Ok(()),
            _ => Err(io::Error::other("cannot recreate an orphaned process")),
        }
    }

    /// The life of one until it is what it was: a mover makes it that while it waits.
    fn live(&self, at: usize) -> i32 {
        let member = &self.tree.members[at];
        if let Some(status) = member.ended {
            // Its parent may wait for it by process group. The group may not exist yet or any more.
            let _ = match member.session == member.pid {
                true => process::setsid().map(drop),
                false
                    if member.group == member.pid
                        || self.tree.living().any(|it| it.pid == member.group) =>
                {
                    process::join_group(member.group)
                }
                false => Ok(()),
            };
            return end_as(status);
        }
        if let Err(error) = self.try_live(at, member) {
            let why = format!("process {}: {error}", member.pid);
            self.say(&why.replace('\n', " "));
        }
        NOT_STARTED
    }

    fn try_live(&self, at: usize, member: &Member) -> io::Result<()> {
        if at == 0 {
            // Who ends mosrun by force means the program.
            process::set_parent_death_signal(process::SIGKILL)?;
        }
        let children = self.tree.members.iter().enumerate();
        let children = children.filter(|(_, child)| child.parent == member.pid);
        // Others who make processes meanwhile get the numbers behind the last one: so the highest comes first.
        let mut children: Vec<(usize, &Member)> = children.collect();
        children.sort_by_key(|(_, child)| Reverse(child.pid));
        let children = children.into_iter();
        let leads = restorable::creates_session(self.tree, member);
        let (before, after): (Vec<_>, Vec<_>) =
            children.partition(|(_, child)| leads && child.session != member.session);
        for (at, _) in before {
            self.make(at)?;
        }
        if leads {
            process::setsid()?;
            reopen::take_terminal(self.tree, member)?;
        } else if member.group == member.pid {
            process::join_group(0)?;
        }
        for (at, _) in after {
            self.make(at)?;
        }
        self.wait(0)?;
        let leader = |other: &Member| other.pid == member.group && other.ended.is_none();
        if member.group != member.pid && self.tree.members.iter().any(leader) {
            process::join_group(member.group)?;
        }
        if leads && member.terminal.is_some() {
            // A group that has ended meanwhile has it no more.
            terminal::give(member.pid, member.foreground);
        }
        std::env::set_current_dir(&member.directory).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", member.directory))
        })?;
        unix::umask(member.umask);
        reopen::take(self.tree, member)?;
        limits::set_own(RLIMIT_NOFILE, (self.files, limits::own(RLIMIT_NOFILE)?.1))?;
        self.wait(1)
    }

    fn say(&self, what: &str) {
        // If nobody hears it, mosrun has ended, and this ends, too.
        let _ = (&self.says).write_all(format!("{what}\n").as_bytes());
    }

    /// Until the others are as far. Where mosrun ends before, so does this.
    fn wait(&self, round: usize) -> io::Result<()> {
        // Its own end would keep it from hearing that.
        let end = self.says_on[round].as_raw_fd() as u32;
        process::close_range(end, end)?;
        self.say(READY);
        (&self.hears_on[round]).read_exact(&mut [0])
    }

    /// Has all of them be ready. The end of what it gives is the end of those that have not gone on by then.
    fn raise(self) -> io::Result<PipeWriter> {
        let Nursery {
            tree,
            says,
            hears,
            says_on,
            hears_on,
            ..
        } = self;
        let [mut says_on, end] = says_on;
        drop((says, hears_on));
        let (count, mut words) = (tree.living().count(), BufReader::new(hears).lines());
        for round in 0..2 {
            for _ in 0..count {
                let word = words.next().transpose()?;
                match word.as_deref() {
                    Some(READY) => {}
                    Some(why) => return Err(io::Error::other(why.to_owned())),
                    None => return Err(io::Error::other("a process exited during the restart")),
                }
            }
            if round == 0 {
                says_on.write_all(&vec![0; count])?;
            }
        }
        Ok(end)
    }
}

/// Ends this process so that `wait` gives this status.
fn end_as(status: i32) -> i32 {
    const SIGNAL: i32 = 0x7f;
    match status & SIGNAL {
        0 => status >> 8 & 0xff,
        signal => {
            let _ = limits::set_own(limits::RLIMIT_CORE, (0, 0));
            end_by(signal)
        }
    }
}
