//! mosrun: puts the program under a warden and becomes it, in place.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::Paths;
use crate::home::habits;
use crate::home::interface::{INSIDE, Settings};
use crate::home::mover::start::no_way;
use crate::home::private::{self, Directories};
use crate::home::program::{BUILD_TOOLS, has_name, implies_survive, is_parent_of_workers};
use crate::home::program::{WORKERS, of_32_bits};
use crate::home::{bound, filter, interception, mark, summary};
use crate::sys::abi::EHOSTDOWN;
use crate::sys::launch::{self as start, interface_open, interface_tell, name_checkpoints};
use crate::sys::{abilities, lent, numbers, process, process_limit, procfs, seccomp, socket, unix};
use crate::wire::again::{self, with_mosd};
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, Starter, ToMosd};
use crate::wire::cpu::Cpu;
use crate::wire::cpu::needs::Limit;
use crate::wire::frame::{read_frame, to_frame};
use crate::wire::warden::{self, Announcement, Call};

pub use crate::home::checkpoint::saved::options::Checkpoints;

/// Where the program starts (manual: location options).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Location {
    #[default]
    Home,
    Best,
    /// A node number, an address or a host name.
    Node(String),
}

/// What the command line of mosrun says; `None` keeps what is inherited, or the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub start: Location,
    /// `-F`: run here if the requested node is not available.
    pub force: bool,
    /// `-L`, `-l`.
    pub lock: Option<bool>,
    /// `-u` 0, `-e` 1, `-w` 2.
    pub unsupported: Option<u8>,
    /// Megabytes, `-m`.
    pub needmem: Option<u32>,
    /// `-p`: a wrapper has called mosrun, whose group is not for the program.
    pub wrapped: bool,
    /// `-z`: the arguments begin with argument 0.
    pub args_from_zero: bool,
    /// `-c`, `-n`.
    pub cpujob: Option<bool>,
    /// `-d`.
    pub decay: Option<u32>,
    /// `-G`, `-g`.
    pub freezable: Option<bool>,
    /// `--portable`, `--no-portable`.
    pub portable: Option<bool>,
    /// `--intercept`, `--no-intercept`.
    pub intercept: Option<bool>,
    /// `learn no` in `mosrun.conf`.
    pub no_learning: bool,
    pub checkpoints: Checkpoints,
    /// It goes on at home if the node dies that it is at (`--survive`).
    pub survives: bool,
    /// `-X`: directories whose files only this program and those that it starts see.
    pub private: Directories,
    pub covered_cwd: private::namespace::CoveredCwd,
    /// It is one of many, whose terminal is not to be told what each waits for.
    pub quiet: bool,
    pub program: Vec<OsString>,
}

impl Options {
    /// Whether the program may not simply start at home if mosd has been stopped.
    pub(crate) fn needs_cluster(&self) -> bool {
        match self.start {
            Location::Home => false,
            Location::Best => self.needmem.is_some(),
            Location::Node(_) => !self.force,
        }
    }
}

/// What a warden is started with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WardenJob {
    pub tree: u64,
    pub pid: i32,
    pub settings: Settings,
    /// Node to move to as soon as the program is there, and whether to run on here if that fails.
    pub start: Option<(Ipv4Addr, bool)>,
    /// What the program is to see at most.
    pub portable: Option<Cpu>,
    /// Pipes and sockets that it has from whoever started mosrun, as `/proc` names them.
    pub inherited: Vec<String>,
    /// Private directories. Releases that did not mount them use another key, so that a mosrun and
    /// a warden that disagree refuse the job.
    #[serde(default, rename = "private_mounts")]
    pub private: Vec<String>,
    /// Each program of the tree starts where it pays.
    #[serde(default)]
    pub spreads: bool,
    /// What has to come home for a call goes back to where it was.
    #[serde(default)]
    pub stays: bool,
    /// Where it is kept what programs use.
    #[serde(default)]
    pub habits: Option<PathBuf>,
    /// The start waits for mosd if that is down (`again::persist_for`).
    #[serde(default)]
    pub persists: bool,
}

/// The first byte from a warden to its mosrun.
pub const IS_THERE: u8 = b'W';

/// From mosrun to its warden, with the listener attached.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// Seccomp filters of the tree, this one included.
    pub filters: u32,
}

/// The warden's answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ready {
    Yes,
    No(String),
}

/// Becomes the program. Returns only if that failed: exit status and message.
pub fn exec(mut options: Options) -> (i32, String) {
    if let Some(program) = options.program.first().and_then(|file| of_32_bits(file)) {
        let what = "is a 32-bit program - will run in native Linux mode";
        // Who has closed it does not want to know.
        let _ = writeln!(io::stderr(), "mosrun: {} {what}", program.display());
        options.start = Location::Home;
    }
    match prepare(&options) {
        Ok(connection) => {
            // The end of this connection tells the warden that the program is there: it is closed on exec.
            std::mem::forget(connection);
            become_program(&options)
        }
        Err(error) => (127, process_limit::explain(error)),
    }
}

/// Puts this process under a warden as the program that it is: children of it that [`exec`] are then in the same tree, which costs far less than
/// one of their own. The options hold for them too.
///
/// # Errors
///
/// In words, as those of [`exec`].
pub fn enter(options: &Options) -> io::Result<()> {
    (prepare(options).map(drop)).map_err(|it| io::Error::new(it.kind(), process_limit::explain(it)))
}

/// The same for one that is to become another program, or to make others, by a checkpoint: orders wait until the connection that this gives has
/// ended, which the warden then takes for the start of the program. All its descriptors are above `aside`.
///
/// # Errors
///
/// As those of [`enter`].
pub fn enter_until(options: &Options, aside: i32) -> io::Result<Option<OwnedFd>> {
    let connection = prepare(options)?;
    connection
        .map(|connection| numbers::above(&connection, aside))
        .transpose()
}

/// Whether this process belongs to a job.
pub(crate) fn is_inside() -> bool {
    // A warden that began before an upgrade may know only the second name.
    interface_open(INSIDE, 1, 1).is_ok() || interface_open("whereami", 0, 0).is_ok()
}

/// The connection to the warden, if there is a new one.
fn prepare(options: &Options) -> io::Result<Option<UnixStream>> {
    if options.wrapped {
        process::give_up_group()?;
    }
    let summary = summary::Request::take();
    let option = summary.as_ref().and_then(summary::Request::option);
    if !is_inside() {
        let connection = outside(options, option.is_some())?;
        summary.map_or(Ok(()), summary::Request::send)?;
        Ok(Some(connection))
    } else if let Some(option) = option {
        Err(interception::not_outermost(option))
    } else {
        inside(options).map(|()| None)
    }
}

/// The megabytes that this process was said to need, if it is under mosrun.
pub fn inherited_memory() -> Option<u32> {
    let value = interface_open("needmem", 0, 0).ok()?;
    u32::try_from(value).ok().filter(|megabytes| *megabytes > 0)
}

/// Becomes a program that MOSIX does not care for (mosnative).
pub fn exec_native(program: &[OsString]) -> (i32, String) {
    exec_native_with(&Options {
        program: program.to_vec(),
        ..Options::default()
    })
}

/// Like [`exec_native`], for the program and arguments in `options`.
pub fn exec_native_with(options: &Options) -> (i32, String) {
    // Any other error means that there is nothing to leave, as outside of mosrun.
    if become_native().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
        return (
            start::NOT_STARTED,
            "cannot return to the home node".to_owned(),
        );
    }
    mark::set(None);
    become_program(options)
}

/// Has the warden ignore this process, after any migration in progress and a return home. Fails
/// with `EBUSY` if the process cannot return.
pub(crate) fn become_native() -> io::Result<()> {
    loop {
        match interface_open("mosnative", 1, 1) {
            Err(busy) if busy.kind() == io::ErrorKind::ResourceBusy => {
                interface_open("migrate", 1, 0).map_err(|_| busy)?;
                // That returns at once if the mover has not stopped the process yet.
                std::thread::sleep(Duration::from_millis(1));
            }
            result => return result.map(drop),
        }
    }
}

fn become_program(options: &Options) -> (i32, String) {
    let Some(file) = options.program.first() else {
        return (127, "no program was given".to_owned());
    };
    let args = if options.args_from_zero && options.program.len() > 1 {
        &options.program[1..]
    } else {
        &options.program
    };
    let error = start::exec(file, args);
    let status = if error.kind() == io::ErrorKind::NotFound {
        127
    } else {
        126
    };
    (
        status,
        format!("{}: {}", file.to_string_lossy(), start::plain(&error)),
    )
}

fn settings(options: &Options) -> Settings {
    let mut settings = Settings::default();
    settings.locked = options.lock.unwrap_or(settings.locked);
    settings.keeps_node = matches!(options.start, Location::Node(_));
    settings.freezable = options.freezable.unwrap_or(settings.freezable);
    settings.needmem = options.needmem.unwrap_or(settings.needmem);
    settings.unsupported = options.unsupported.map_or(settings.unsupported, u32::from);
    settings.cpujob = options.cpujob.unwrap_or(settings.cpujob);
    settings.decay = options.decay.unwrap_or(settings.decay);
    settings
        .checkpoint_file
        .clone_from(&options.checkpoints.file);
    settings.checkpoint_limit = options.checkpoints.limit;
    settings.checkpoint_interval = options.checkpoints.interval;
    settings.checkpoint_tree = options.checkpoints.tree;
    // A program that starts on another node leaves before `announce_workers`.
    settings.survives = options.survives || settings.keeps_node && implies_survive();
    settings
}

/// Applies `--portable` or `--no-portable`. Returns what the program requires of a CPU, unless that
/// is all that this one has.
fn portable(wanted: Option<bool>, client: &mut Client) -> io::Result<Option<Cpu>> {
    match wanted {
        Some(true) => bound::select(Limit::Portable),
        Some(false) => bound::select(Limit::None),
        None => {}
    }
    if !bound::has_selection() {
        return Ok(None);
    }
    match client.ask(&ToMosd::Common)? {
        FromMosd::Common { here, .. } => Ok(Some(bound::own_needs(&here).into())),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// The node that these options name, if it is not to be this one.
///
/// # Errors
///
/// In words, when there is none, or it does not answer.
pub fn place(options: &Options) -> io::Result<Option<Ipv4Addr>> {
    with_mosd(|mut client| resolve(options, None, &mut client))
}

/// What the node that the program is to start on calls itself.
fn resolve(
    options: &Options,
    needs: Option<Cpu>,
    client: &mut Client,
) -> io::Result<Option<Ipv4Addr>> {
    let name = match &options.start {
        Location::Home => return Ok(None),
        Location::Best if has_workers(options) || is_build(options) => {
            if options.needmem.is_some() {
                best(options, needs, Starter::Nobody, client)?;
            }
            return Ok(None);
        }
        Location::Best => return best(options, needs, Starter::Asker, client).map(Some),
        Location::Node(name) => name,
    };
    match client.resolve(name) {
        Ok(node) => Ok(Some(node.name)),
        // One that there is not is not available. It is another matter if mosd cannot say.
        Err(error) if error.kind() == io::ErrorKind::NotFound => match options.force {
            true => Ok(None),
            false => Err(io::Error::other(no_way(name, &error.to_string()))),
        },
        Err(error) => Err(error),
    }
}

/// The best node to start on, be it this one; when memory was asked for, there is one sooner or later.
fn best(
    options: &Options,
    needs: Option<Cpu>,
    starts: Starter,
    client: &mut Client,
) -> io::Result<Ipv4Addr> {
    let memory = options.needmem.unwrap_or(0);
    let question = ToMosd::Best {
        memory,
        wait: options.needmem.is_some(),
        starts,
        needs,
    };
    client.send(&question)?;
    if !options.quiet {
        say_if_long(client, || format!("a node with {memory} MB of free memory"));
    }
    client.set_timeout(None)?;
    match client.answer()? {
        FromMosd::Node(Some(node)) => Ok(node.name),
        _ => Err(io::Error::other("no node has capacity for another program")),
    }
}

/// Says on a terminal what is waited for, if that takes long.
fn say_if_long(answer: &impl AsRawFd, what: impl FnOnce() -> String) {
    const LONG: Duration = Duration::from_secs(1);
    // What is wrong is found when the answer is read.
    if io::stderr().is_terminal() && !socket::wait_readable(answer, LONG).unwrap_or(true) {
        eprintln!("mosrun: waiting for {}", what());
    }
}

/// Already in a tree: only the settings change, through the program interface.
fn inside(options: &Options) -> io::Result<()> {
    interception::check_inherited(options.intercept)?;
    for name in options.private.names() {
        if !matches!(interface_tell(warden::IsPrivate::NAME, name), Ok(1)) {
            let why =
                format!("cannot make {name} private: pass it with -X to the outermost mosrun");
            return Err(io::Error::other(why));
        }
    }
    let set = |number: u32| (number > 0).then(|| i64::from(number));
    if let Some(file) = &options.checkpoints.file {
        name_checkpoints(file)?;
    }
    let changes = [
        ("lock", options.lock.map(i64::from)),
        ("freezable", options.freezable.map(i64::from)),
        ("needmem", options.needmem.map(i64::from)),
        ("unsupportok", options.unsupported.map(i64::from)),
        ("cpujob", options.cpujob.map(i64::from)),
        ("decayrate", options.decay.map(i64::from)),
        ("checkpointlimit", set(options.checkpoints.limit)),
        ("checkpointinterval", set(options.checkpoints.interval)),
        ("survives", set(options.survives.into())),
        ("checkpointtree", set(options.checkpoints.tree.into())),
    ];
    for (name, value) in changes {
        if let Some(value) = value {
            interface_open(name, 1, value)?;
        }
    }
    // A warden of an earlier release lacks this setting.
    let keeps_node = matches!(options.start, Location::Node(_));
    let _ = interface_open("moskeepnode", 1, keeps_node.into());
    if keeps_node || changes.iter().any(|(_, value)| value.is_some()) {
        // A marked orphan would be adopted with the settings of the outermost mosrun.
        mark::set(None);
    }
    announce_workers(options);
    if options.portable == Some(false) {
        bound::select(Limit::None);
    }
    let wanted = options
        .portable
        .filter(|wanted| *wanted != bound::inherited());
    if options.start != Location::Home || wanted.is_some() {
        let node = with_mosd(|mut client| {
            let needs = portable(wanted, &mut client)?;
            resolve(options, needs, &mut client)
        });
        let is_optional = wanted.is_none() && !options.needs_cluster();
        let node = match node {
            // A job outlives its cluster, and continues at home.
            Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => return Ok(()),
            node => node?,
        };
        if options.start == Location::Home {
            return Ok(());
        }
        let node = node.unwrap_or(Ipv4Addr::UNSPECIFIED);
        match options.start == Location::Best || options.force {
            true => warden::TryStartOn(node).send(),
            false => warden::StartOn(node).send(),
        }
        .map_err(not_started)?;
    }
    Ok(())
}

fn is_build(options: &Options) -> bool {
    let program = options.program.first();
    program.is_some_and(|it| has_name(&it.to_string_lossy(), &BUILD_TOOLS))
}

/// The commands of a list are placed themselves.
fn has_workers(options: &Options) -> bool {
    options.start == Location::Best && is_parent_of_workers() && !options.quiet
}

fn announce_workers(options: &Options) {
    // It always fails.
    let announce = |what| drop(warden::Announce(what).send());
    // A restart has no program. Its mover tells the warden when the workers exist.
    if has_workers(options) && !options.program.is_empty() {
        announce(Announcement::Job);
    }
    if implies_survive() {
        announce(Announcement::Survive);
    }
}

/// The warden has said why.
fn not_started(error: io::Error) -> io::Error {
    if error.raw_os_error() == Some(EHOSTDOWN) {
        io::Error::other("the program was not started")
    } else {
        error
    }
}

/// What a warden says of itself, behind [`IS_THERE`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Introduction {
    /// Who may trace the program, with all that he starts.
    pub guard: i32,
    /// Whether the kernel lets it trace this user's programs without their declaring that.
    pub may_trace: bool,
    /// Whether it has a place for private files.
    #[serde(default)]
    pub private: bool,
}

/// Starts a warden. Best is one whose parent is mosd, which can lend it the right to trace: another one becomes the child of whoever adopts the orphans
/// of this process, who may look at all that it gets, or wait for all.
fn start_warden(client: &mut Client, job: &str) -> io::Result<(UnixStream, Introduction)> {
    client.foster(job).and_then(is_there).or_else(|error| {
        log::debug!("mosd did not start a warden for this process: {error}");
        let (ours, theirs) = UnixStream::pair()?;
        start::daemon("mos-warden", &[job], theirs.into())?;
        is_there(ours)
    })
}

fn is_there(mut stream: UnixStream) -> io::Result<(UnixStream, Introduction)> {
    let mut byte = [0];
    stream.read_exact(&mut byte)?;
    if byte != [IS_THERE] {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let introduction = read_frame(&mut stream, 64)?;
    Ok((stream, introduction))
}

fn outside(options: &Options, has_summary: bool) -> io::Result<UnixStream> {
    if !process::sees_others() {
        let why = "/proc is not mounted, and migration requires it: mount -t proc proc /proc";
        return Err(io::Error::other(why));
    }
    let tree = unix::random_u64();
    mark::set(Some(tree));
    // The warden looks up programs outside the mount namespace of private directories.
    let spreads =
        options.start == Location::Best && options.private.are_none() && !options.no_learning;
    let is_put = options.lock == Some(true) && options.start != Location::Home;
    let stays = is_put && options.private.are_none();
    let pid = std::process::id() as i32;
    let mut open = procfs::fds(pid)?;
    open.retain(|(fd, what)| !what.starts_with('/') && numbers::is_passed_on(*fd));
    let inherited: Vec<String> = open.into_iter().map(|(_, what)| what).collect();
    let (node, (mut ours, warden)) = with_mosd(|mut client| {
        let needs = portable(options.portable, &mut client)?;
        let node = resolve(options, needs, &mut client)?;
        let job = WardenJob {
            tree,
            pid,
            settings: settings(options),
            // The best node is a wish: without it the program runs here.
            start: node.map(|node| (node, options.force || options.start == Location::Best)),
            portable: needs,
            inherited: inherited.clone(),
            private: options.private.names().to_vec(),
            spreads,
            stays,
            habits: habits::file(),
            persists: again::persists(),
        };
        let text = ron::to_string(&job).map_err(io::Error::other)?;
        Ok((node, start_warden(&mut client, &text)?))
    })?;
    if !options.private.are_none() && !warden.private {
        return Err(io::Error::other(format!(
            "no directory is available for private files: check private.conf; if mos was upgraded, {}",
            Paths::from_env().how_to_upgrade()
        )));
    }
    // Kernels without that rule do not know the call.
    let _ = process::set_tracer(warden.guard);
    // Children do not inherit it.
    let births = !warden.may_trace && lent::ptrace_scope() == lent::DECLARED;
    let intercept = interception::is_wanted(options.intercept);
    let mut rules = match options.private.are_none() {
        true => Vec::new(),
        false => {
            private::namespace::mount(&options.private, options.covered_cwd, intercept, &mut ours)?
        }
    };
    let strict = options.unsupported.is_some();
    let has_workers = std::env::var_os(WORKERS).is_some() || is_parent_of_workers();
    let optional = [strict, births, spreads || has_workers, stays];
    rules.extend(interception::rules(intercept, optional));
    if intercept && self::has_workers(options) && seccomp::can_wait_killable() {
        rules.extend(filter::new_children());
    }
    rules.extend(bound::seccomp_rule());
    rules.extend(has_summary.then(filter::attaching).unwrap_or_default());
    let rules = seccomp::program(&rules, seccomp::Verdict::Allow, seccomp::Verdict::Allow);
    // From its installation until somebody serves the listener, this process must make no call that is notified: not write, nor open a file.
    let filters = procfs::status(pid)?.filters + 1;
    let listener = match seccomp::install(&rules) {
        // An ordinary user may have filters only where set-user-ID programs gain nothing.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            process::set_no_new_privs()?;
            seccomp::install(&rules)
        }
        other => other,
    };
    let listener = listener.map_err(abilities::explain_listener_error)?;
    socket::send_with_fd(&ours, &to_frame(&Hello { filters }), None)?;
    socket::send_with_fd(&ours, b"L", Some(listener.as_fd()))?;
    drop(listener);
    if let Some(node) = node {
        say_if_long(&ours, || node.to_string());
    }
    match read_frame(&mut ours, 1 << 16)? {
        Ready::Yes => {
            announce_workers(options);
            Ok(ours)
        }
        Ready::No(why) => Err(io::Error::other(why)),
    }
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::Location as Start;
