//! A checkpoint: all of a process at home goes to a file, and the process goes on where it was.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::home::checkpoint::members::has_children;
use crate::home::checkpoint::saved::job::JobRecord;
use crate::home::checkpoint::saved::omissions::{self, Omissions};
use crate::home::checkpoint::saved::record::Record;
use crate::home::checkpoint::saved::series::Series;
use crate::home::checkpoint::saved::unfinished::{Unfinished, place};
use crate::home::checkpoint::saved::{Head, earlier, files, stamp};
use crate::home::filter;
use crate::home::interface::Settings;
use crate::home::mover::capture::process::{Process, Running, Stopped};
use crate::home::mover::capture::seize::HeldThread;
use crate::home::mover::capture::stop::GoesOn;
use crate::home::mover::capture::tracking;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::{OutJob, Saving};
use crate::image::capture::check;
use crate::image::format::alarms::Alarms;
use crate::image::format::attributes::coredump_filter;
use crate::image::format::calls::Calls;
use crate::image::format::home_attributes;
use crate::image::format::pending_signals;
use crate::image::format::{alarms, areas};
use crate::image::restore::replace::Besides;
use crate::image::store::page_file::put::Earlier;
use crate::image::transfer::copier::whole::{self, Whole};
use crate::image::{Area, Kind, Program, Thread};
use crate::migrate::deputy::Deputy;
use crate::migrate::fault;
use crate::migrate::outgoing::worthwhile;
use crate::migrate::rounds::{LITTLE, Next, Rounds};
use crate::sys::regs::{NO_CALL, Regs, SYSCALL_LEN};
use crate::sys::{abi, procfs, room, unix};
use crate::syscall::Resume;
use crate::wire::client::Welcome;
use crate::wire::control::After;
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
    // Exceeding RLIMIT_FSIZE then counts as a full disk.
    unix::ignore_file_limit();
    check_savable(job, saving)?;
    if files_if_alone(job.pid, &[], saving)?.is_none() {
        return Ok(Attempt::NeedsTree);
    }
    let mut checkpoint = Checkpoint::create(job, saving)?;
    let mut running = Running::new(
        Process::for_checkpoint(job, welcome),
        warden,
        GoesOn::Another,
    );
    let mut memory = checkpoint.pre_copy(&mut running)?;
    let mut stopped = running.stop(LOST, |_, _| Ok(()))?;
    let Some(mut head) = checkpoint.describe(&mut stopped)? else {
        return Ok(Attempt::NeedsTree);
    };
    let pids = [job.pid].into();
    super::input::check(&pids, saving)?;
    checkpoint.record.job = JobRecord::of(job.pid, &pids, saving.then, warden)?;
    let program = checkpoint.copy_last(&mut stopped, &mut memory)?;
    checkpoint.record_files(&mut head, &program)?;
    release(stopped, saving.then, || checkpoint.commit(head, &program))?;
    Ok(Attempt::Saved)
}

/// Finds obstacles before the process is stopped.
fn check_savable(job: &OutJob, saving: &Saving) -> Result<(), Refusal> {
    stubs::must_be_here(job.pid)?;
    if let Some(why) = check::why_not(job.pid, &areas::areas(job.pid)?, job.filters) {
        return Err(Refusal::lasting(why));
    }
    home_attributes::check_credentials(job.pid)?;
    omissions::check(&[job.pid], &saving.inherited)?;
    Ok(())
}

/// A checkpoint that is being written. Its methods are the phases, in order.
struct Checkpoint<'a> {
    saving: &'a Saving,
    record: Record,
    file: Unfinished,
    /// The earlier checkpoint that supplies unchanged pages.
    base: Option<PathBuf>,
    omissions: Omissions,
}

impl<'a> Checkpoint<'a> {
    fn create(job: &OutJob, saving: &'a Saving) -> Result<Self, Refusal> {
        let mut omissions = Omissions::of_job(&[job.pid], saving.private.is_some());
        omissions.add_unknown_orphans(&[job.pid], job.filters);
        fault::point("save.file")?;
        let file = Unfinished::create(job.pid, &saving.file).map_err(file_error(saving))?;
        let (earlier, base) = earlier(job.pid, &saving.settings)?.unzip();
        Ok(Checkpoint {
            saving,
            record: Record::begin(&file.file, earlier).map_err(file_error(saving))?,
            file,
            base,
            omissions,
        })
    }

    /// Shortens the pause of a process that will continue afterwards.
    fn pre_copy(&mut self, running: &mut Running) -> Result<Whole, Refusal> {
        let process = running.process;
        if self.saving.then != After::GoesOn {
            return Ok(Whole::new(process.job.pid, None));
        }
        let mut memory = Whole::new(process.job.pid, running.track_writes()?);
        running.read_vma_flags()?;
        rounds(
            (&mut memory, &mut running.interrupted),
            &mut self.record,
            running.warden,
            file_error(self.saving),
            || {
                let job = process.job;
                let why_not = |it: &mut [_]| check::why_not_alone(job.pid, it, job.filters);
                Ok(process.running_image(why_not)?.program.areas)
            },
        )?;
        self.record.share_no_more();
        Ok(memory)
    }

    /// Reads the state that a migration leaves at home. Returns `None` if the process must now be
    /// saved as a tree.
    fn describe(&mut self, stopped: &mut Stopped) -> Result<Option<Head>, Refusal> {
        let (pid, saving) = (stopped.pid(), self.saving);
        let (program, deputy) = (&stopped.image.program, &mut stopped.threads[0].deputy);
        if program.areas.iter().any(|area| area.kind == Kind::Common) {
            return Err(Refusal::lasting("it has shared anonymous memory"));
        }
        fault::point("save.image")?;
        omissions::check(&[pid], &saving.inherited)?;
        self.omissions.add_stopped(pid, deputy)?;
        self.omissions.add_descriptors(&[pid], &saving.inherited);
        let Some(files) = files_if_alone(pid, &channel_fds(program), saving)? else {
            return Ok(None);
        };
        Ok(Some(Head {
            standing: home_attributes::of(deputy, pid, false)?,
            omissions: std::mem::take(&mut self.omissions),
            ..head(pid, saving, besides(pid, &program.threads, deputy)?, files)?
        }))
    }

    fn copy_last(&mut self, stopped: &mut Stopped, memory: &mut Whole) -> Result<Program, Refusal> {
        stopped.read_memory(|image, _| {
            let sent = memory.send_last(&image.program, &mut self.record.memory());
            sent.map_err(file_error(self.saving))
        })?;
        fault::point("save.read")?;
        let mut program = std::mem::take(&mut stopped.image.program);
        make_lasting(stopped.pid(), &mut program, self.saving.asked)?;
        Ok(program)
    }

    fn record_files(&mut self, head: &mut Head, program: &Program) -> Result<(), Refusal> {
        let (mut shown, exits) = (head.omissions.clone(), self.record.job.has_exited);
        head.omissions.add_memory_files(
            &place(head.pid, &self.saving.file),
            self.record.job.roles.began_ns,
            exits,
            &|path, _| head.files.iter().any(|it| path.as_os_str() == &*it.path),
        );
        if exits {
            shown = head.omissions.clone();
        }
        report_omissions(head, &shown, &channel_fds(program), self.saving)?;
        self.record
            .add_unlinked(head)
            .map_err(file_error(self.saving))?;
        head.stamps = head.data_files().stamps()?;
        Ok(stamp_copies(head)?)
    }

    /// Completes the file and gives it its name.
    fn commit(mut self, mut head: Head, program: &Program) -> Result<(), Refusal> {
        fault::point("save.rest")?;
        let link_base = |earlier: &File| match &self.base {
            Some(path) => self.file.keep(earlier, path),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        self.record
            .finish(&mut head, program, link_base)
            .map_err(file_error(self.saving))?;
        head.data_files().sync()?;
        fault::point("save.written")?;
        self.file
            .finish(head.earlier.as_deref())
            .map_err(file_error(self.saving))
    }
}

pub(super) fn file_error(saving: &Saving) -> impl Fn(io::Error) -> Refusal {
    |error| Refusal::lasting(format!("{}: {error}", saving.file))
}

fn channel_fds(program: &Program) -> Vec<i32> {
    program.threads.iter().map(|it| it.channel_fd).collect()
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
fn report_omissions(
    head: &mut Head,
    shown: &Omissions,
    ours: &[i32],
    saving: &Saving,
) -> io::Result<()> {
    if shown.warnings().next().is_none() {
        return Ok(());
    }
    head.data_files().stamps()?;
    shown.report(head.pid);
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

/// Resumes the process before `commit`, or stops or terminates it once that has succeeded.
fn release(
    mut stopped: Stopped,
    then: After,
    commit: impl FnOnce() -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let pid = stopped.pid();
    if then == After::GoesOn {
        drop(stopped.threads);
        let pause = stopped.since.elapsed().as_micros();
        log::info!("process {pid} was paused for {pause} us");
        return commit();
    }
    commit()?;
    match then.exit_status() {
        Some(status) => exit(&mut stopped.threads[0], status),
        None => stopped.threads.stop()?,
    }
    Ok(())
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
            tracking::widen(&watch, memory.pid(), warden, begun);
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
        _ => pending_signals::of(thread.tid, is_first)?,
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
