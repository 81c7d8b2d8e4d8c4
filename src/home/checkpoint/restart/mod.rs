//! `mosrun -R`: a program goes on from a checkpoint. mosrun enters a tree as for any program and opens its files; then a mover has it become that one.
//! Processes that were saved together are made by it ([`tree`]).

mod apart;
mod asking;
mod attend;
mod clock;
pub(crate) mod examine;
mod preflight;
mod standby;
mod tree;

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use asking::{Others, ask};

use crate::home::checkpoint::saved::options::Overrides;
use crate::home::checkpoint::saved::relocation::Relocation;
use crate::home::checkpoint::saved::{
    Checkpoint, Saved, files, is_damaged, messages, private, stamp, with_path,
};
use crate::home::interface::{DONE_AT_HOME, RESTART};
use crate::home::launch::{self, Location, Options};
use crate::home::private::namespace::CoveredCwd;
use crate::home::program::{imply_survive, is_parent_of_workers, set_parent_of_workers};
use crate::sys::launch::{NOT_STARTED, interface_open, plain};
use crate::sys::limits::{self, RLIMIT_NOFILE};
use crate::sys::{numbers, unix};

const ERRORS: i32 = 2;
/// Descriptors that mosrun and its mover may need beside those of the program.
const OWN_FILES: u64 = 64;

/// How the restarted job is to run, besides the settings of its processes.
struct Launch {
    node: Option<Ipv4Addr>,
    overrides: Overrides,
    options: Options,
    /// The result of [`messages::skip`].
    with_messages: Option<String>,
}

/// Applies `--workers` if the job had it, or if this mosrun has it. An enclosing job keeps its own options.
fn job_options(checkpoint: &Checkpoint, given: &Options) -> Options {
    let roles = &checkpoint.job().roles;
    if !roles.has_workers && !is_parent_of_workers() || launch::is_inside() {
        return Options::default();
    }
    set_parent_of_workers();
    if roles.is_protected || !roles.has_workers {
        imply_survive();
    }
    Options {
        start: Location::Best,
        no_learning: given.no_learning,
        ..Options::default()
    }
}

/// Goes on from the checkpoint `file`, with `others`, where `place` says. Returns if that was of several processes, when the first one has ended: its exit
/// status.
///
/// # Errors
///
/// Exit status and message, when it has not gone on.
pub fn restart(file: &Path, others: &Others, place: &Options) -> Result<i32, (i32, String)> {
    try_restart(file, others, place)
        .map_err(|error| (NOT_STARTED, with_path(error, file).to_string()))
}

fn try_restart(file: &Path, others: &Others, place: &Options) -> io::Result<i32> {
    let what = file.display();
    let opened = File::open(file).map_err(|error| {
        io::Error::other(format!("could not restart with {what}: {}", plain(&error)))
    })?;
    let improper = |error: io::Error| {
        const IMPROPER: &str = "corrupt or improper checkpoint file";
        io::Error::other(match is_damaged(&error) {
            true => format!("{IMPROPER}: {}", with_path(error, file)),
            false => format!("{what}: {IMPROPER}: {error}"),
        })
    };
    let mut kept = Checkpoint::open(opened.try_clone()?).map_err(improper)?;
    let open: Vec<i32> = match &kept {
        Checkpoint::One(saved) => saved.head.files.iter().map(|file| file.fd).collect(),
        Checkpoint::Tree(saved) => {
            let first = saved.tree.members[0].descriptors.iter();
            first.map(|descriptor| descriptor.fd).collect()
        }
    };
    if let Some(fd) = others.keys().find(|fd| !open.contains(fd)) {
        return Err(io::Error::other(format!(
            "file-descriptor {fd} was not open at the time of checkpoint"
        )));
    }
    let moved = preflight::relocate(&mut kept, &opened)?;
    let with_messages = messages::skip(&mut kept, moved.as_ref(), others);
    let node = launch::place(place)?;
    preflight::link_former_nodes(&kept)?;
    clock::keep_monotonic(&kept)?;
    preflight::check_files(&kept, &opened, others, place.checkpoints.truncate)?;
    kept.warnings()
        .iter()
        .for_each(|text| preflight::warn(text));
    let launch = Launch {
        node,
        overrides: Overrides::new(place.lock, place.freezable, &place.checkpoints),
        options: job_options(&kept, place),
        with_messages,
    };
    let saved = match kept {
        Checkpoint::One(saved) => *saved,
        Checkpoint::Tree(saved) => {
            saved.check().map_err(improper)?;
            return tree::restart(opened, *saved, others, launch);
        }
    };
    let highest = saved.head.files.iter().map(|file| file.fd).max();
    let aside = highest.unwrap_or(ERRORS).max(ERRORS) + 1;
    let (soft, hard) = limits::own(RLIMIT_NOFILE)?;
    if soft < aside as u64 + OWN_FILES {
        // The program had raised it. It gets its own again.
        limits::set_own(RLIMIT_NOFILE, (hard, hard))?;
    }
    // Where messages go is the program's soon.
    let errors = numbers::above(&io::stderr(), aside);
    let why = become_it(&opened, others, aside, errors.as_ref().ok(), launch);
    if let Ok(errors) = errors {
        let _ = numbers::copy(errors.as_raw_fd(), ERRORS, false);
    }
    Err(io::Error::other(why?))
}

/// Gives up what mosrun has for what the program had. Why it has not become that, if the mover says so.
fn become_it(
    file: &File,
    others: &Others,
    aside: i32,
    errors: Option<&OwnedFd>,
    launch: Launch,
) -> io::Result<String> {
    // Numbers from `aside` on are none of the program's.
    let [checkpoint, read] = [numbers::above(file, aside)?, numbers::above(file, aside)?];
    let mut saved = Saved::open(read.into())?;
    Relocation::apply_to_process(&mut saved.head, file);
    messages::skip_in_process(&mut saved.head, launch.with_messages.as_deref());
    let chdir = |directory: &str| {
        std::env::set_current_dir(directory)
            .map_err(|error| io::Error::new(error.kind(), format!("{directory}: {error}")))
    };
    if !saved.head.directory_is_private {
        chdir(&saved.head.directory)?;
    }
    let unsupported = saved.head.settings.unsupported;
    // The rest of the settings comes with the program.
    let options = Options {
        unsupported: (unsupported != DONE_AT_HOME).then_some(unsupported as u8),
        private: saved.head.private.clone().into(),
        covered_cwd: CoveredCwd::Keep,
        ..launch.options
    };
    let _until_then = launch::enter_until(&options, aside)?;
    // Within another job, automatic migrations would delay the restart. The saved settings replace this.
    interface_open("lock", 1, 1)?;
    // Private files are there only now.
    reopen(
        &mut saved,
        others,
        errors.map_or(io::stderr().as_fd(), AsFd::as_fd),
    )?;
    if saved.head.directory_is_private {
        chdir(&saved.head.directory)?;
    }
    unix::umask(saved.head.umask);
    if let Some(node) = launch.node {
        interface_open(RESTART, 2, u32::from(node).into())?;
    }
    ask(checkpoint, aside, errors.map(AsFd::as_fd), launch.overrides)
}

/// Has this process have all files of the checkpoint.
fn reopen(saved: &mut Saved, others: &Others, errors: BorrowedFd<'_>) -> io::Result<()> {
    let mut files = saved.head.files.clone();
    let made = private::make(&files)?;
    files.retain(|file| !made.contains_key(&file.fd));
    let contents = |take: &mut files::Take<'_>| {
        saved.contents(|fd, at, part| match made.get(&fd) {
            Some(path) => private::add(path, at, part),
            None => take(fd, at, part),
        })
    };
    files::reopen(&files, contents, others)?;
    // A directory precedes its files, and its permissions may deny access to them.
    for file in saved.head.files.iter().rev() {
        private::finish(std::slice::from_ref(file))?;
        if file.same_as.is_none() && !others.contains_key(&file.fd) {
            let link = format!("/proc/self/fd/{}", file.fd);
            let path = made.get(&file.fd).unwrap_or(&link);
            stamp::restore(
                &saved.head.stamps,
                file.fd as usize,
                (&file.path, path),
                &errors,
            )?;
        }
    }
    Ok(())
}
