//! The image of a process at home whose threads are held.

use crate::home::mover::OutJob;
use crate::home::mover::capture::seize::HeldThread;
use crate::home::mover::capture::{proc_reads, tracking};
use crate::home::mover::interrupted::times;
use crate::image::Moment;
use crate::image::capture::{self, forwarded};
use crate::image::format::attributes::table::{CPU_TIMER, SEGMENTS};
use crate::image::format::attributes::words::{self, Of};
use crate::image::format::calls::Calls;
use crate::image::format::clocks::Clocks;
use crate::image::format::rollback::WayBack;
use crate::image::format::vma_flags::{self, Marks};
use crate::image::format::{shared_anonymous, vdso};
use crate::image::{Area, HomeId, Logbook, Meta, Program, Seat, Thread};
use crate::migrate::fault;
use crate::sys::limits::{self, RLIMIT_AS, RLIMIT_DATA};
use crate::sys::pagemap::PAGE;
use crate::sys::scheduling::Scheduling;
use crate::sys::smaps::Noted;
use crate::sys::{abi, cpu, locked, procfs};
use crate::wire::channel::BIG;
use crate::wire::cpu::Cpu;
use crate::wire::refusal::Refusal;

/// Asks the threads for what only they can tell, and makes the image. `noted`: what the kernel keeps of its areas, if that is known.
pub(in crate::home) fn complete(
    job: &OutJob,
    (home, needs): (HomeId, Cpu),
    held: &mut [HeldThread],
    mut areas: Vec<Area>,
    noted: Option<Vec<Noted>>,
) -> Result<Meta, Refusal> {
    fault::point("source.inner")?;
    let uses_keys = held.iter().any(|held| cpu::uses_keys(&held.thread.xsave));
    let first = &mut held[0].deputy;
    let actions = first.actions()?;
    let whole = capture::whole_state(first, &words::questions(Of::Process))?;
    if whole.times_cpu {
        return Err(Refusal::lasting(CPU_TIMER));
    }
    if whole.has_segments {
        return Err(Refusal::lasting(SEGMENTS));
    }
    let base = first.base;
    // Kernels before 6.3 do not know it.
    let code_is_fixed = first.raw_call(abi::SYS_PRCTL, [abi::PR_GET_MDWE, 0, 0, 0, 0, 0])? > 0;
    let keyed = |noted: &Vec<Noted>| noted.iter().any(|area| area.key != 0);
    let likely = uses_keys || noted.as_ref().is_some_and(keyed);
    let noted = tracking::noted(job.pid, noted, &areas, likely)?;
    let keys = vma_flags::keys(first, base + BIG - PAGE, likely || keyed(&noted))?;
    let marks = Marks::of(job.pid, &mut areas, &noted, keys)?;
    let common = shared_anonymous::present(first, job.pid, &areas)?;
    let held_open = shared_anonymous::descriptors(job.pid, &areas)?;
    let (threads, inner) = complete_threads(job, held)?;
    if areas.iter().any(Area::is_forwarded)
        && let Some(why) = threads
            .iter()
            .find_map(|it| forwarded::obstacle(it, &areas))
    {
        return Err(Refusal::passing(why));
    }
    let soft_limit = |resource| limits::of(job.pid, resource).map(|(soft, _)| soft);
    // What is told of memory is told by a thread that lives.
    let stat = procfs::stat(threads[0].tid)?;
    let mm = capture::layout_of(&stat, inner.brk);
    let clocks = Clocks::here();
    // What others see in memory, or in private files, cannot be put back.
    let is_seen = job.private || !held_open.is_empty() || !job.plugs.is_empty();
    let way_back = (job.survives && !is_seen).then(WayBack::default);
    Ok(Meta {
        program: Program {
            stub: base,
            threads,
            vdso_hash: vdso::hash(job.pid, &areas)?,
            areas,
            mm,
            actions,
            stack_limit: inner.stack_limit,
            memory_limits: [soft_limit(RLIMIT_DATA)?, soft_limit(RLIMIT_AS)?],
            locked: locked::ranges(job.pid)?,
            barriers: whole.barriers,
            words: words::told(Of::Process, &whole.more),
            huge: Vec::new(),
            marks: marks.clone(),
            keys,
            code_is_fixed,
            sent: Moment::now(0),
            needs,
            comm: procfs::comm(job.pid)?,
            common,
        },
        seat: Seat {
            home,
            unsupported: job.unsupported as u8,
            held: held_open,
            looks: proc_reads::open(job.pid)?,
            private: job.private,
        },
        journey: Logbook {
            home_marks: Some(marks),
            monotonic_offset_ns: clocks.monotonic - clocks.real,
            boottime_offset_ns: clocks.boottime - clocks.real,
            cpu_away_ns: job.cpu_away_ns,
            nmigs: job.nmigs,
            home_has: None,
            way_back,
        },
    })
}

/// The image of each thread, and what the first one tells of the process.
fn complete_threads(
    job: &OutJob,
    held: &mut [HeldThread],
) -> Result<(Vec<Thread>, capture::Inner), Refusal> {
    let mut inner = capture::Inner::default();
    let mut threads = Vec::with_capacity(held.len());
    let ordinary = Scheduling::of(0)?;
    for HeldThread { deputy, thread } in held.iter_mut().rev() {
        let told;
        (inner, told) = capture::inner_state(deputy, &words::questions(Of::Thread))?;
        let mut words = words::told(Of::Thread, &told);
        words.extend(words::of_scheduling(
            &Scheduling::of(thread.tid)?,
            &ordinary,
        ));
        times::of_socket(deputy, thread)?;
        let mut away = job.threads_away.iter();
        let away = away.find(|(tid, _)| *tid == thread.tid);
        threads.push(Thread {
            cpu_away_ns: away.map_or(0, |(_, ns)| *ns),
            altstack: inner.altstack,
            clear_tid: inner.clear_tid,
            words,
            ..thread.clone()
        });
    }
    threads.reverse();
    Ok((threads, inner))
}
