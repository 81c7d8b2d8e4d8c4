//! The contents of emulated files: memory from this kernel, signals from the host, and the rest
//! from home.

use std::io;

use super::ProcFile;
use crate::guest::cputime::CpuAccount;
use crate::guest::mm::{FileMaps, program_vmas};
use crate::guest::task::{Current, Task, Thread};
use crate::image::format::gadget::ours;
use crate::image::format::ranges;
use crate::image::{Area, Kind};
use crate::sys::abi::{self, SIG_DFL, SIG_IGN};
use crate::sys::ids::{Fd, Pid};
use crate::sys::own_files::{File, thread_of};
use crate::sys::own_text::{self, Footprint, Signals};
use crate::sys::pagemap::{self, PAGE};
use crate::wire::channel::STUB_SIZE;

/// The inner error is `-errno`.
pub(super) fn generate(
    current: &mut Current,
    fd: Fd,
    open: &ProcFile,
    maps: &FileMaps,
    cpu: &mut CpuAccount,
) -> io::Result<Result<Vec<u8>, i64>> {
    let home = match open.file {
        File::Cmdline | File::Environ | File::Statm | File::SmapsRollup => String::new(),
        _ => match current.deputy().read_all(fd.0)? {
            Ok(text) => own_text::letters(&text),
            Err(errno) => return Ok(Err(errno)),
        },
    };
    let tid = thread_of(&open.path).map(Pid);
    let times = match open.file {
        File::Stat => cpu.stat_times(current, tid, &home)?,
        _ => Default::default(),
    };
    let threads = current.threads();
    let thread = threads
        .iter()
        .find(|thread| Some(thread.home_tid()) == tid)
        .unwrap_or(&threads[0]);
    let local = |name: &str| own_text::here(current.live_tid().0, name);
    let statm = || {
        io::Result::Ok(own_text::statm(
            &local("statm")?,
            &footprint(current, maps)?,
        ))
    };
    let text = match open.file {
        File::Cmdline => local("cmdline")?,
        File::Environ => local("environ")?,
        File::Maps => merge_maps(current, maps, &local("maps")?, &home)?,
        File::Smaps => merge_maps(current, maps, &local("smaps")?, &home)?,
        File::SmapsRollup => {
            let vmas = visible_vmas(current, maps)?;
            let bounds = vmas.first().zip(vmas.last());
            own_text::rollup(
                &local("smaps_rollup")?,
                bounds.map_or((0, 0), |(first, last)| (first.start, last.end)),
            )
        }
        File::Schedstat => own_text::schedstat(&home, thread.remote_cpu_ns()),
        File::Statm => statm()?,
        File::Stat => own_text::stat(&home, &statm()?, &signal_sets(current, thread), times)?,
        File::Status => own_text::status(
            &home,
            &local("status")?,
            &footprint(current, maps)?,
            &signal_sets(current, thread),
        ),
    };
    Ok(Ok(own_text::bytes(&text)))
}

fn merge_maps(task: &Task, maps: &FileMaps, local: &str, home: &str) -> io::Result<String> {
    let stack = visible_vmas(task, maps)?
        .into_iter()
        .find(|vma| vma.kind == Kind::Stack);
    Ok(own_text::maps(
        local,
        home,
        &ours(task.stub()),
        stack.map_or(0, |vma| vma.start),
    ))
}

fn signal_sets(task: &Task, thread: &Thread) -> Signals {
    let with_handler = |matches: fn(u64) -> bool| {
        (1..=64)
            .filter(|signo| matches(task.sigaction(*signo)[0]))
            .map(abi::bit)
            .sum()
    };
    Signals {
        pending: thread
            .pending_signals()
            .fold(0, |set, signo| set | abi::bit(signo)),
        blocked: thread.mask(),
        ignored: with_handler(|handler| handler == SIG_IGN),
        caught: with_handler(|handler| !matches!(handler, SIG_IGN | SIG_DFL)),
    }
}

fn visible_vmas(task: &Task, maps: &FileMaps) -> io::Result<Vec<Area>> {
    let mut vmas = program_vmas(task.live_tid(), task.program())?;
    vmas.retain(|vma| vma.kind != Kind::Vsyscall);
    maps.label_known(&mut vmas);
    Ok(vmas)
}

fn footprint(task: &Task, maps: &FileMaps) -> io::Result<Footprint> {
    let vmas = visible_vmas(task, maps)?;
    let size =
        |matches: fn(&Area) -> bool| vmas.iter().filter(|vma| matches(vma)).map(Area::len).sum();
    let resident = |start, end| {
        pagemap::present(task.live_tid().0, start, end).map(|present| ranges::total(&present))
    };
    let shared = vmas.iter().filter(|vma| vma.kind == Kind::Common);
    Ok(Footprint {
        size: size(|_| true),
        data: size(is_data),
        stack: size(|vma| vma.kind == Kind::Stack),
        shared: shared
            .map(|vma| resident(vma.start, vma.end))
            .sum::<io::Result<u64>>()?,
        hidden: resident(task.stub(), task.stub() + STUB_SIZE)?,
        hidden_code: PAGE,
    })
}

fn is_data(vma: &Area) -> bool {
    !vma.shared
        && !matches!(vma.kind, Kind::Common | Kind::Stack)
        && u64::from(vma.prot) & abi::PROT_WRITE != 0
}
