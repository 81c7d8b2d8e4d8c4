//! Processes that were saved together go on: mosrun opens what they had, makes each by its number from its own parent, and has a mover make them what
//! they were. Then it waits for the first one.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::asking::{Others, ask};
use super::attend::{Attendant, end_by};
use super::standby::Standby;
use super::{Launch, apart};
use crate::home::checkpoint::restore::ARE_THERE;
use crate::home::checkpoint::saved::messages;
use crate::home::checkpoint::saved::relocation::Relocation;
use crate::home::checkpoint::saved::tree::pids;
use crate::home::checkpoint::saved::tree::record::SavedTree;
use crate::home::checkpoint::saved::tree::{Member, Tree, What, reopen, restorable};
use crate::home::interface::{DONE_AT_HOME, INSIDE, RESTART};
use crate::home::launch::{self, Options};
use crate::sys::launch::{NOT_STARTED, interface_open};
use crate::sys::limits::{self, RLIMIT_NOFILE};
use crate::sys::{numbers, process, terminal, unix};

/// What a process says that is as far as the others are to be.
const READY: &str = "";

/// Has all of them go on, and gives the exit status of the first one when that has ended.
///
/// # Errors
///
/// In words, when they do not go on.
pub(super) fn restart(
    file: File,
    saved: SavedTree,
    others: &Others,
    launch: Launch,
) -> io::Result<i32> {
    if let Some(why) = restorable::descriptor_shortage(&saved.tree) {
        return Err(io::Error::other(why));
    }
    // By this name mosd knows the process that stands for a job in another pid namespace.
    std::fs::write("/proc/self/comm", "mosrun")?;
    // If the caller ignores SIGCHLD, children could neither be waited for nor become zombies.
    unix::heed_children();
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
    messages::skip_in_tree(&mut saved.tree, launch.with_messages.as_deref());
    drop(file);
    let job = Job {
        saved,
        checkpoint,
        others,
        launch,
        files,
    };
    job.start()?.attend()
}

/// What each attempt to restart needs.
struct Job<'a> {
    saved: SavedTree,
    checkpoint: OwnedFd,
    others: &'a Others,
    launch: Launch,
    /// The soft limit of open files that mosrun was started with.
    files: u64,
}

impl Job<'_> {
    /// Restarts in this pid namespace if possible, and otherwise in a new one.
    fn start(self) -> io::Result<Attendant> {
        let tree = &self.saved.tree;
        let inside = || self.start_here(None)?.attend();
        match apart::must_be_free(tree) {
            // The mover of an enclosing tree would take the current owners of the pids for the job.
            Err(why) if interface_open(INSIDE, 1, 1).is_ok() => Err(io::Error::other(format!(
                "{why}; restart it outside any other job, as with \"mos up -R\""
            ))),
            Err(why) => apart::start(tree, inside).map_err(|error| both_failed(&why, &error)),
            Ok(()) if self.opens_existing_fifo() => self.start_here(None),
            Ok(()) => self.start_here(Some(Standby::fork(tree, inside)?)),
        }
    }

    /// If so, a second attempt could give an outside reader an early end of file, or the saved data twice.
    fn opens_existing_fifo(&self) -> bool {
        let things = self.saved.tree.things.iter();
        let fifos = things.filter(|it| matches!(it.what, What::NamedPipe { .. }));
        let mut paths = fifos.map(|it| &it.name).chain(self.others.values());
        paths.any(|path| std::fs::metadata(path).is_ok_and(|it| it.file_type().is_fifo()))
    }

    /// Restarts in this pid namespace, or through `standby` if the processes cannot be created here.
    fn start_here(&self, standby: Option<Standby>) -> io::Result<Attendant> {
        let tree = &self.saved.tree;
        let beyond = tree.opened_at(tree.opened.len());
        let first = &tree.members[0];
        let unsupported = first.settings.unsupported;
        let options = Options {
            unsupported: (unsupported != DONE_AT_HOME).then_some(unsupported as u8),
            ..self.launch.options.clone()
        };
        let until_then = launch::enter_until(&options, beyond)?;
        // The warden of an enclosing tree cannot restore processes in another pid namespace.
        let standby = standby.filter(|_| until_then.is_some());
        // Within an older tree, nothing else keeps its children here until they are what they were.
        interface_open("lock", 1, 1)?;
        let created = match reopen::open(&self.saved, self.others) {
            Ok(()) => Nursery::new(tree, self.files)?.create(),
            Err(why) if why.kind() == pids::UNAVAILABLE => close_reopened(tree).and(Err(why)),
            Err(why) => return Err(why),
        };
        let created = match (created, standby) {
            (Ok(created), _) => created,
            (Err(why), None) => return Err(why),
            (Err(why), Some(standby)) => {
                // Requests for the pid of mosrun must reach the warden in the namespace.
                launch::become_native()?;
                return standby
                    .activate(tree)
                    .map_err(|error| both_failed(&why, &error));
            }
        };
        let waiting = created.raise()?;
        let front = (first.group == first.pid).then_some(first.foreground);
        let attendant = Attendant::new(first.pid, front)?;
        if let Some(node) = self.launch.node {
            interface_open(RESTART, 2, u32::from(node).into())?;
        }
        let checkpoint = numbers::above(&self.checkpoint, beyond)?;
        let said = ask(checkpoint, beyond, None, self.launch.overrides)?;
        if said != ARE_THERE {
            return Err(io::Error::other(said));
        }
        drop((waiting, until_then));
        Ok(attendant)
    }
}

fn both_failed(why: &io::Error, error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "{why}; creating a pid namespace also failed: {error}"
    ))
}

/// Closes what [`reopen::open`] has opened.
fn close_reopened(tree: &Tree) -> io::Result<()> {
    let (aside, beyond) = (tree.aside(), tree.opened_at(tree.opened.len()));
    if aside < beyond {
        process::close_range(aside as u32, beyond as u32 - 1)?;
    }
    Ok(())
}

/// Makes the processes. Each says when it is ready, twice, and waits for the word to go on, which comes once.
struct Nursery<'a> {
    tree: &'a Tree,
    /// The soft limit of open files that they are to have.
    files: u64,
    groups: restorable::Groups<'a>,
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
            groups: restorable::Groups::of(tree),
            says,
            hears,
            says_on: [first.1, second.1],
            hears_on: [first.0, second.0],
        })
    }

    /// Makes one of them, with all that it has made.
    fn make(&self, at: usize) -> io::Result<()> {
        pids::fork(self.tree.members[at].pid, || self.live(at))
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
        if let Err(error) = self.try_live(at, member) {
            let why = format!("process {}: {error}", member.pid);
            self.say(&why.replace('\n', " "));
        }
        // On exit, mosrun could see the pipe close before the socket addresses are free.
        let _ = close_reopened(self.tree);
        NOT_STARTED
    }

    fn try_live(&self, at: usize, member: &'a Member) -> io::Result<()> {
        if at == 0 {
            // Who ends mosrun by force means the program.
            process::set_parent_death_signal(process::SIGKILL)?;
        }
        let children = self.tree.members.iter().enumerate();
        let children = children.filter(|(_, child)| child.parent == member.pid);
        // Others who make processes meanwhile get the numbers behind the last one: so the highest comes first.
        let mut children: Vec<(usize, &Member)> = children.collect();
        children.sort_by_key(|(_, child)| Reverse(child.pid));
        let leads = restorable::creates_session(self.tree, member);
        let (before, after): (Vec<_>, Vec<_>) = children
            .iter()
            .copied()
            .partition(|(_, child)| leads && child.session != member.session);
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
        if member.group != member.pid && self.groups.can_join(member) {
            process::join_group(member.group)?;
        }
        if let Some(status) = member.ended {
            process::exit_now(end_as(status));
        }
        // The restored program must find its zombies, and get no second SIGCHLD for them.
        let zombies = children.iter().filter(|(_, it)| it.ended.is_some());
        for pid in zombies.filter_map(|(_, it)| Pid::from_raw(it.pid)) {
            waitid(
                WaitId::Pid(pid),
                WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
            )?;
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

    /// Creates all processes. After an error, they have exited and the reopened files are closed.
    fn create(self) -> io::Result<Created> {
        let tree = self.tree;
        let mut orphans = (1..tree.members.len()).filter(|at| tree.members[*at].parent == 0);
        let first = self.make(0);
        let has_first = first.is_ok();
        let made = first.and_then(|()| orphans.try_for_each(|at| self.make_orphan(at)));
        // A pipe of which they have closed one end must be so when they go on.
        let made = made.and(close_reopened(tree));
        drop((self.says, self.hears_on));
        let mut created = Created {
            count: tree.members.len(),
            living: tree.living().count(),
            hears: BufReader::new(self.hears),
            says_on: self.says_on,
        };
        let Err(why) = made.and_then(|()| created.await_ready(created.count)) else {
            return Ok(created);
        };
        drop(created.says_on);
        io::copy(&mut created.hears, &mut io::sink())?;
        // Otherwise its pid may belong to another child of mosrun, the standby.
        if has_first {
            let _ = unix::reap(tree.members[0].pid, true);
        }
        Err(why)
    }
}

/// Processes that have their pids, and wait in [`Nursery::wait`].
struct Created {
    count: usize,
    living: usize,
    hears: BufReader<PipeReader>,
    says_on: [PipeWriter; 2],
}

impl Created {
    fn await_ready(&mut self, count: usize) -> io::Result<()> {
        let mut words = (&mut self.hears).lines();
        for _ in 0..count {
            match words.next().transpose()?.as_deref() {
                Some(READY) => {}
                Some(why) => return Err(io::Error::other(why.to_owned())),
                None => return Err(io::Error::other("a process exited during the restart")),
            }
        }
        Ok(())
    }

    /// Has all of them be ready. The end of what it gives is the end of those that have not gone on by then.
    fn raise(mut self) -> io::Result<PipeWriter> {
        self.says_on[0].write_all(&vec![0; self.count])?;
        self.await_ready(self.living)?;
        let [_, end] = self.says_on;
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
