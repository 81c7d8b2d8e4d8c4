//! A checkpoint: all of a process at home goes to a file, and the process goes on where it was.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::home::checkpoint::members::has_children;
use crate::home::checkpoint::saved::omissions::{self, Omissions};
use crate::home::checkpoint::saved::record::Record;
use crate::home::checkpoint::saved::series::Series;
use crate::home::checkpoint::saved::unfinished::{Unfinished, place};
use crate::home::checkpoint::saved::{Head, earlier, files, stamp};
use crate::home::filter;
use crate::home::interface::Settings;
use crate::home::mover::capture::complete;
use crate::home::mover::closed::Unprotected;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::seize::{self, Held, HeldThread};
use crate::home::mover::stop::GoesOn;
use crate::home::mover::{OutJob, Saving, out, sketch, stubs};
use crate::image::alarms::Alarms;
use crate::image::attributes::coredump_filter;
use crate::image::calls::Calls;
use crate::image::copier::whole::{self, Whole};
use crate::image::depot::put::Earlier;
use crate::image::pending;
use crate::image::replace::Besides;
use crate::image::standing;
use crate::image::{Area, HomeId, Kind, Program, Thread, alarms, areas, check};
use crate::migrate::deputy::Deputy;
use crate::migrate::fault;
use crate::migrate::outgoing::worthwhile;
use crate::migrate::rounds::{LITTLE, Next, Rounds};
use crate::sys::regs::{NO_CALL, Regs, SYSCALL_LEN};
use crate::sys::smaps::Noted;
use crate::sys::{abi, procfs, room, unix};
use crate::syscall::Resume;
use crate::wire::client::Welcome;
use crate::wire::control::After;
use crate::wire::cpu::Cpu;
use crate::wire::refusal::Refusal;

/// Nobody ever hears it: the process has not left.
pub(super) const LOST: &str = "";
/// What little is read of any process while it stands still, besides what it has written just before.
const A_LITTLE: u64 = 4 << 20;

/// Where the memory of a process is written to.
pub(super) trait Sink {
    fn memory(&mut self) -> impl Write;

    /// So many bytes are to wait in memory from now on, and so many are about to come.
    fn hold(&mut self, room: u64, soon: u64);
}

impl Sink for Record {
    fn memory(&mut self) -> impl Write {
        Record::memory(self)
    }

    fn hold(&mut self, room: u64, soon: u64) {
        Record::hold(self, room, soon);
    }
}

pub(super) enum Attempt {
    Saved,
    /// Nothing was saved, and the process is running.
    NeedsTree,
}

/// The open files of `pid` other than `ours`, or `None` if it must be saved as a tree.
fn files_if_alone(
    pid: i32,
    ours: &[i32],
    saving: &Saving,
) -> Result<Option<Vec<files::OpenFile>>, Refusal> {
    let files = match has_children(pid) {
        true => Err(io::Error::other(
            "it has child processes, which cannot be checkpointed under mosrun -X",
        )),
        false => files::of(pid, ours, &saving.inherited),
    };
    match saving.private {
        Some(_) => Ok(Some(files?)),
        None => Ok(files.ok()),
    }
}

/// Saves a single process.
pub(super) fn try_save(
    job: &OutJob,
    saving: &Saving,
    warden: &mut UnixStream,
    welcome: &Welcome,
) -> Result<Attempt, Refusal> {
    let pid = job.pid;
    // As for a freeze: it is not the program that writes.
    unix::ignore_file_limit();
    stubs::must_be_here(pid)?;
    let before = areas::areas(pid)?;
    if let Some(why) = check::why_not(pid, &before, job.filters) {
        return Err(Refusal::lasting(why));
    }
    // What cannot be kept is found before the process is stopped.
    standing::check_credentials(pid)?;
    omissions::check(&[pid], &saving.inherited)?;
    if files_if_alone(pid, &[], saving)?.is_none() {
        return Ok(Attempt::NeedsTree);
    }
    let mut omissions = Omissions::of_job(&[pid], saving.private.is_some());
    omissions.add_unknown_orphans(&[pid], job.filters);
    fault::point("save.file")?;
    let cannot = |error: io::Error| Refusal::lasting(format!("{}: {error}", saving.file));
    let mut unfinished = Unfinished::create(pid, &saving.file).map_err(cannot)?;
    let file = unfinished.file.try_clone()?;
    let (earlier, at) = earlier(pid, &saving.settings)?.unzip();
    let mut record = Record::begin(&file, earlier).map_err(cannot)?;
    let goes_on = saving.then == After::GoesOn;
    let mut begun = Begun::of_sleeps();
    let watch = match goes_on && worthwhile(pid)? {
        true => sketch::watch(pid, warden, &mut begun)?.map(Arc::new),
        false => None,
    };
    let mut memory = Whole::new(pid, watch);
    let noted = sketch::noted_early(pid)?;
    let (needs, _) = out::needs(job, &welcome.cpu);
    let id = || out::identity(job, welcome.address);
    if goes_on {
        let areas = || Ok(sketch::sketch(job, id()?, needs)?.program.areas);
        rounds(
            (&mut memory, &mut begun),
            &mut record,
            warden,
            cannot,
            areas,
        )?;
        record.share_no_more();
    }
    let mut stopped = stop(job, (id()?, needs), warden, (begun, noted))?;
    omissions::check(&[pid], &saving.inherited)?;
    omissions.add_stopped(pid, &mut stopped.threads[0].deputy)?;
    omissions.add_descriptors(&[pid], &saving.inherited);
    let channels = Vec::from_iter(stopped.program.threads.iter().map(|it| it.channel_fd));
    let Some(files) = files_if_alone(pid, &channels, saving)? else {
        seize::let_go(pid, stopped.threads);
        return Ok(Attempt::NeedsTree);
    };
    let (mut head, program) = read_last(&mut stopped, saving, files, &mut memory, &mut record)?;
    head.omissions = omissions;
    report_omissions(&mut head, &channels, saving)?;
    record.add_unlinked(&head).map_err(cannot)?;
    head.stamps = head.data_files().stamps()?;
    stamp_copies(&mut head)?;
    let finish = || -> Result<(), Refusal> {
        fault::point("save.rest")?;
        let keep = |earlier: &File| match &at {
            Some(at) => unfinished.keep(earlier, at),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        record.finish(&mut head, &program, keep).map_err(cannot)?;
        head.data_files().sync()?;
        fault::point("save.written")?;
        unfinished.finish(head.earlier.as_deref()).map_err(cannot)
    };
    stopped.release(pid, saving.then, finish)?;
    Ok(Attempt::Saved)
}

/// Records the metadata of the files that a restart recreates.
fn stamp_copies(head: &mut Head) -> io::Result<()> {
    for file in &head.files {
        let path = match (&file.what, &file.source) {
            (files::What::Unlinked { .. }, _) => {
                format!("/proc/{}/fd/{}", procfs::living(head.pid), file.fd).into()
            }
            (files::What::Private { .. }, Some(path)) if file.target.is_none() => path.clone(),
            _ => continue,
        };
        stamp::record_copy(
            &mut head.stamps,
            file.fd as usize,
            &std::fs::metadata(path)?,
        );
    }
    Ok(())
}

/// Prints the warnings unless the checkpoint is refused. That changes the job's standard error, so
/// the open files other than `ours` are recorded again.
fn report_omissions(head: &mut Head, ours: &[i32], saving: &Saving) -> io::Result<()> {
    if head.omissions.warnings().next().is_none() {
        return Ok(());
    }
    head.data_files().stamps()?;
    head.omissions.report(head.pid);
    head.files = files::of(head.pid, ours, &saving.inherited)?;
    if let Some(private) = &saving.private {
        private.list(head.pid, &mut head.files)?;
    }
    Ok(())
}

/// Makes the process of `thread` call exit_group(2).
pub(super) fn exit(thread: &mut HeldThread, status: u8) {
    let args = [status.into(), 0, 0, 0, 0, 0];
    // The call does not return.
    let _ = thread.deputy.raw_call(abi::SYS_EXIT_GROUP, args);
}

/// A process that stands still; it runs on when its threads are let go.
struct Stopped {
    threads: Vec<HeldThread>,
    program: Program,
    since: Instant,
}

impl Stopped {
    /// Resumes the process before `commit`, or stops or terminates it once that has succeeded.
    fn release(
        mut self,
        pid: i32,
        then: After,
        commit: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if then == After::GoesOn {
            seize::let_go(pid, self.threads);
            let stood = self.since.elapsed().as_micros();
            log::info!("process {pid} was paused for {stood} us");
            return commit();
        }
        commit()?;
        match then.exit_status() {
            Some(status) => exit(&mut self.threads[0], status),
            None => unix::kill(pid, abi::SIGSTOP)?,
        }
        Ok(())
    }
}

fn stop(
    job: &OutJob,
    whose: (HomeId, Cpu),
    warden: &mut UnixStream,
    (begun, noted): (Begun, Option<Vec<Noted>>),
) -> Result<Stopped, Refusal> {
    let since = Instant::now();
    let Held { mut threads, areas } = seize::seize_as(
        job.pid,
        Vec::new(),
        job.filters,
        warden,
        LOST,
        begun,
        GoesOn::Another,
    )?;
    let program = complete(job, whose, &mut threads, areas, noted)?.program;
    if program.areas.iter().any(|area| area.kind == Kind::Common) {
        return Err(Refusal::lasting("it has shared anonymous memory"));
    }
    fault::point("save.image")?;
    Ok(Stopped {
        threads,
        program,
        since,
    })
}

/// Reads the attributes and the remaining memory of a stopped process.
fn read_last(
    stopped: &mut Stopped,
    saving: &Saving,
    files: Vec<files::OpenFile>,
    memory: &mut Whole,
    record: &mut Record,
) -> Result<(Head, Program), Refusal> {
    let (pid, program) = (memory.pid(), &stopped.program);
    let deputy = &mut stopped.threads[0].deputy;
    let head = Head {
        standing: standing::of(deputy, pid, false)?,
        ..head(pid, saving, besides(pid, &program.threads, deputy)?, files)?
    };
    let opened = Unprotected::open(pid, &program.areas, deputy)?;
    let read = memory.send_last(program, &mut record.memory());
    opened.close(deputy)?;
    let cannot = |error: io::Error| Refusal::lasting(format!("{}: {error}", saving.file));
    read.map_err(cannot)?;
    fault::point("save.read")?;
    let mut program = std::mem::take(&mut stopped.program);
    make_lasting(pid, &mut program, saving.asked)?;
    Ok((head, program))
}

/// The earlier checkpoint from which this one has what is the same, and where it is. Of little memory there is none.
fn earlier(pid: i32, settings: &Settings) -> io::Result<Option<(Earlier, PathBuf)>> {
    let before = before(pid, settings).filter(|_| worthwhile(pid).is_ok_and(|large| large));
    Ok(before.and_then(|path| earlier::find(&path)))
}

/// Where the checkpoint before this one is, if there was one.
pub(super) fn before(pid: i32, settings: &Settings) -> Option<PathBuf> {
    let series = settings.checkpoint_file.as_deref().map(Series::named);
    let series = series.unwrap_or_else(|| Series::of(pid));
    let name = series.before(settings.checkpoints, settings.checkpoint_limit)?;
    Some(place(pid, &name))
}

/// Writes memory while its process runs on, until little is left or further rounds do not help. `list` gives the areas that it has now. What comes may wait in
/// memory: files may be slower than the process, which would change most of it again meanwhile.
pub(super) fn rounds(
    (memory, begun): (&mut Whole, &mut Begun),
    record: &mut impl Sink,
    warden: &mut UnixStream,
    cannot: impl Fn(io::Error) -> Refusal,
    list: impl Fn() -> Result<Vec<Area>, Refusal>,
) -> Result<(), Refusal> {
    let room = room::available()? / 4;
    record.hold(room, 0);
    let mut rounds = Rounds::new(LITTLE);
    while let Some(watch) = memory.watch() {
        let mut areas = list()?;
        if rounds.wants_watched(memory.unwatched(&areas)?) {
            sketch::widen(&watch, memory.pid(), warden, begun);
            areas = list()?;
        }
        let look = memory.look(&areas)?;
        log::debug!("checkpoint: {} bytes to write", look.bytes());
        if rounds.next(look.bytes(), None) == Next::Stop {
            record.hold(room, look.bytes() * 2 + A_LITTLE);
            return Ok(());
        }
        fault::point("save.round")?;
        let began = Instant::now();
        let sent = memory.send_round(&areas, &look, &mut record.memory());
        rounds.sent(sent.map_err(&cannot)?, began.elapsed());
    }
    record.hold(room, procfs::status(memory.pid())?.vm_rss_bytes);
    Ok(())
}

fn head(
    pid: i32,
    saving: &Saving,
    (threads, alarms): (Vec<Besides>, Alarms),
    mut files: Vec<files::OpenFile>,
) -> io::Result<Head> {
    if let Some(private) = &saving.private {
        private.check(pid, &saving.file, &files)?;
        private.list(pid, &mut files)?;
    }
    let private = saving.private.as_ref().map(|private| private.names.clone());
    let (command, directory) = command_of(pid)?;
    let taken = SystemTime::now().duration_since(UNIX_EPOCH);
    Ok(Head {
        taken: taken.map_or(0, |since| since.as_secs()),
        pid,
        threads,
        command,
        directory,
        umask: procfs::status(procfs::living(pid))?.umask,
        files,
        settings: saving.settings.clone(),
        alarms,
        private: private.unwrap_or_default(),
        directory_is_private: saving
            .private
            .as_ref()
            .is_some_and(|it| it.mounted.contains(&place(pid, "."))),
        ..Head::default()
    })
}

/// What the threads of a process have that their images do not tell, and its alarms. Those go on while it stands still: each is either set or has come.
pub(super) fn besides(
    pid: i32,
    threads: &[Thread],
    deputy: &mut Deputy,
) -> io::Result<(Vec<Besides>, Alarms)> {
    let mut alarms = alarms::of(deputy, pid)?;
    loop {
        let all = threads.iter().enumerate();
        let all = all.map(|(at, thread)| of_thread(thread, at == 0));
        let all = all.collect::<io::Result<_>>()?;
        let to_come = alarms.to_come();
        if to_come > 0 {
            alarms = alarms::of(deputy, pid)?;
        }
        if alarms.to_come() == to_come {
            return Ok((all, alarms));
        }
    }
}

fn of_thread(thread: &Thread, is_first: bool) -> io::Result<Besides> {
    let status = procfs::status(thread.tid)?;
    let of_all = if is_first { status.shared_pending } else { 0 };
    let signals = (status.pending | of_all) & !abi::bit(abi::SIGKILL);
    let pending = match signals {
        0 => Vec::new(),
        _ => pending::of(thread.tid, is_first)?,
    };
    Ok(Besides {
        name: procfs::comm(thread.tid)?,
        signals,
        pending,
    })
}

/// The command line of a process, and its directory.
pub(super) fn command_of(pid: i32) -> io::Result<(String, String)> {
    let pid = procfs::living(pid);
    let command = std::fs::read(format!("/proc/{pid}/cmdline"))?;
    let directory = std::fs::read_link(format!("/proc/{pid}/cwd"))?;
    let words = String::from_utf8_lossy(&command);
    let command = words.trim_end_matches('\0').replace('\0', " ");
    Ok((command, directory.to_string_lossy().into_owned()))
}

/// Leaves out what the process has only here and now, and adds its core dump filter.
pub(super) fn make_lasting(
    pid: i32,
    program: &mut Program,
    asked: Option<(i32, i64)>,
) -> io::Result<()> {
    let areas = std::mem::take(&mut program.areas);
    program.areas = areas.into_iter().map(whole::own).collect();
    coredump_filter::save(pid, &mut program.words)?;

    match asked {
        Some((tid, value)) => match program.threads.iter_mut().find(|thread| thread.tid == tid) {
            Some(thread) => answer(thread, value),
            None => Ok(()),
        },
        None => Ok(()),
    }
}

/// The thread is in front of the call by which it has asked for the checkpoint: where that goes on, the call has its answer.
fn answer(thread: &mut Thread, value: i64) -> io::Result<()> {
    let mut regs = Regs::from_array(thread.registers()?);
    if !filter::may_ask(regs.rax, &regs.args()) {
        // It is in a signal handler, and repeats its request afterwards.
        return Ok(());
    }
    (regs.rax, regs.rip, regs.orig_rax) = (value as u64, regs.rip + SYSCALL_LEN, NO_CALL);
    thread.regs = regs.to_array().to_vec();
    (thread.interrupted, thread.resume) = (None, Resume::Nothing);
    Ok(())
}
