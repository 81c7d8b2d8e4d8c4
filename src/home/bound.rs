//! The CPU features that a process at home requires of other nodes.
//!
//! By default these are all of this node's. `--workers`, `-b` and `--portable` instead limit what
//! libraries select, through the environment, from which the requirements are later read again.

mod environment;
mod lzcnt;
mod variables;

use std::io;
use std::time::{Duration, Instant};

use self::environment::{Block, Environment, PORTABLE, SELECTION, Selection, to_block};
use crate::config::Paths;
use crate::image::Area;
use crate::sys::seccomp::{Rule, Verdict};
use crate::sys::timeout::placement;
use crate::sys::{abi, cpu, launch, procfs};
use crate::wire::client::Client;
use crate::wire::control::FromMosd;
use crate::wire::cpu::libraries::Library;
use crate::wire::cpu::needs::{LZCNT, Limit, Needs};
use crate::wire::cpu::{Cpu, numpy};
use crate::wire::events::Event;

/// A node that has not reported its features by then is treated as one that joins later.
const FEATURES_TIMEOUT: Duration = Duration::from_secs(1);
const PORTABLE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) const ADVICE: &str = "--portable can use them, but may change rounding";

/// The endings of the options that make a compiler examine the CPU.
const NATIVE_OPTIONS: [&[u8]; 4] = [b"arch=native", b"tune=native", b"cpu=native", b"-xHost"];

/// The CPU of this node, and the distinct ones of the other live nodes.
pub(crate) fn cluster_cpus(limit: Limit) -> io::Result<(Cpu, Vec<Cpu>)> {
    let timeout = placement(match limit {
        Limit::Portable => PORTABLE_TIMEOUT,
        _ => FEATURES_TIMEOUT,
    });
    let (mut client, start) = (Client::connect(&Paths::from_env())?, Instant::now());
    client.set_timeout(Some(placement(PORTABLE_TIMEOUT)))?;
    loop {
        client.send_event(&Event::CpuModels)?;
        let mut others = Vec::new();
        let (here, unknown) = loop {
            match client.answer()? {
                FromMosd::Common {
                    here,
                    common,
                    unknown,
                } if common == here => break (here, unknown),
                FromMosd::Common { common, .. } => others.push(common),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        };
        if unknown == 0 || start.elapsed() > timeout {
            return Ok((here, others));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Prepares the environment of a job. One within another keeps its limit, unless it asks for a
/// stricter one or for none.
pub(crate) fn select(limit: Limit) {
    match limit {
        Limit::None => edit_environment(Selection::remove),
        _ => drop(select_for_cluster(limit)),
    }
}

/// Selects [`Limit::Home`]. Returns advice if no program can use some nodes with it.
pub(crate) fn select_with_advice() -> Option<String> {
    let (home, others) = select_for_cluster(Limit::Home)?;
    let lacking = others
        .iter()
        .find_map(|it| Needs::baseline(&home).unmet_by(it))?;
    Some(format!(
        "some nodes stay unused, because their CPU {lacking}; {ADVICE}"
    ))
}

fn select_for_cluster(limit: Limit) -> Option<(Cpu, Vec<Cpu>)> {
    // Outside a job, the variables may be those of another machine, as after sbatch.
    let is_in_job = || launch::interface_open("whereami", 0, 0).is_ok();
    if (inherited() || limit == Limit::Home && has_selection()) && is_in_job() {
        return None;
    }
    // If mosd is down or of an earlier release, the job requires all features.
    let (home, others) = cluster_cpus(limit).ok()?;
    export(
        &home,
        &home.shared_with(&others, limit),
        limit,
        !others.is_empty(),
    );
    Some((home, others))
}

fn export(&home: &Cpu, &shared: &Cpu, limit: Limit, limits_libraries: bool) {
    edit_environment(|environment| {
        Selection::remove(environment);
        Selection {
            home,
            shared,
            limit,
        }
        .export(limits_libraries, environment);
    });
}

fn edit_environment(edit: impl FnOnce(&mut Environment)) {
    let before = Environment::from_iter(std::env::vars_os());
    let mut after = before.clone();
    edit(&mut after);
    let names = before.keys().chain(after.keys());
    for name in names.filter(|name| before.get(*name) != after.get(*name)) {
        launch::set_variable(&name.to_string_lossy(), after.get(name).map(AsRef::as_ref));
    }
}

/// Whether [`select`] has prepared this process's environment.
pub(crate) fn has_selection() -> bool {
    std::env::var_os(SELECTION).is_some()
}

fn own_block() -> Vec<u8> {
    to_block(&std::env::vars_os().collect())
}

/// The requirements of the program that this process will execute.
pub(crate) fn own_needs(here: &Cpu) -> Needs {
    Block(&own_block())
        .needs(here)
        .with_home_state(cpu::xfeatures())
}

/// Denies protection keys to a job if one of its nodes has none. V8 would allocate one.
pub(crate) fn seccomp_rule() -> Option<Rule> {
    let (visible, _) = has_selection().then(|| Block(&own_block()).visible(&Cpu::here()))??;
    (cpu::has_keys() && !visible.has_all(&["ospke"])).then(|| Rule {
        nr: abi::SYS_PKEY_ALLOC,
        tests: Vec::new(),
        verdict: Verdict::Errno(abi::ENOSPC as u16),
    })
}

fn read(pid: i32, file: &str) -> Vec<u8> {
    std::fs::read(format!("/proc/{}/{file}", procfs::living(pid))).unwrap_or_default()
}

/// The requirements that a process passes on to a program. One that has overwritten its environment
/// requires all features.
pub(crate) fn inherited_needs(pid: i32, here: &Cpu) -> Needs {
    Block(&read(pid, "environ"))
        .needs(here)
        .with_home_state(cpu::xfeatures())
}

/// The requirements of a process, apart from those of its code.
pub(crate) fn needs(pid: i32, here: &Cpu) -> Needs {
    let needs = inherited_needs(pid, here);
    let is_option = |word: &[u8]| word.starts_with(b"-") || word.starts_with(b"target-cpu");
    let is_native =
        |word: &[u8]| is_option(word) && NATIVE_OPTIONS.iter().any(|it| word.ends_with(it));
    let examines_cpu = || read(pid, "cmdline").split(|byte| *byte == 0).any(is_native);
    match needs != Needs::superset(here) && examines_cpu() {
        true => Needs::equal(here),
        false => needs,
    }
}

fn libraries(vmas: &[Area]) -> impl Iterator<Item = &'static Library> {
    let code = vmas
        .iter()
        .filter(|it| u64::from(it.prot) & abi::PROT_EXEC != 0);
    code.filter_map(|vma| Library::at(&vma.file.as_ref()?.path))
}

pub(crate) fn with_libraries(mut needs: Needs, vmas: &[Area]) -> Needs {
    if needs.is_subset() {
        libraries(vmas).for_each(|it| needs.require_if_relevant(it.depends_on));
    }
    needs
}

/// Adds the requirements of a stopped process's code.
pub(crate) fn with_code(needs: Needs, pid: i32, vmas: &[Area]) -> Needs {
    let needs = with_libraries(needs, vmas);
    let mut with_lzcnt = needs;
    with_lzcnt.require_if_relevant(LZCNT);
    match with_lzcnt != needs && lzcnt::is_used(pid, vmas) {
        true => with_lzcnt,
        false => needs,
    }
}

/// Whether a process may have mapped numpy without the Python hook, and not yet initialized it. It
/// would select the instructions of the node on which it continues.
pub(crate) fn is_loading_unlimited_numpy(pid: i32, vmas: &[Area]) -> bool {
    let files = || vmas.iter().filter_map(|it| it.file.as_ref());
    let has = |name| files().any(|it| it.path.contains(name));
    // Every import of numpy loads the second library later.
    if !has(numpy::LIBRARY) || has("_umath_linalg") {
        return false;
    }
    let (environment, arguments) = (read(pid, "environ"), read(pid, "cmdline"));
    let environment = Block(&environment);
    let skips_hook =
        |word: &[u8]| word.starts_with(b"-") && word.iter().any(|it| b"EIS".contains(it));
    let mut path = std::env::split_paths(environment.value("PYTHONPATH").unwrap_or_default());
    let first = path.find(|it| it.join("sitecustomize.py").exists());
    let has_hook = first.is_some_and(|it| it.join("_mos_queues.py").exists())
        && !arguments.split(|byte| *byte == 0).any(skips_hook);
    environment.value(numpy::VARIABLE).is_some() && !has_hook
}

/// The requirements of a new program whose libraries may be mapped, but have not run.
pub(crate) fn needs_at_start(pid: i32, here: &Cpu, vmas: &[Area]) -> Needs {
    let needs = with_code(needs(pid, here), pid, vmas);
    match libraries(vmas).any(|it| needs.must_load_at_home(it, here)) {
        true => Needs::equal(here),
        false => needs,
    }
}

/// What a checkpoint requires of a new home, from which the process has nowhere to return.
pub(crate) fn needs_for_restart(pid: i32, here: &Cpu) -> Needs {
    match Block(&read(pid, "environ")).visible(here) {
        Some((visible, Limit::Portable)) => {
            let mut needs = Needs::subset(here, &visible, Limit::Portable);
            needs.require(visible.portable().names());
            needs
        }
        _ => Needs::superset(here),
    }
}

/// What the process depends on if it is a portable one.
pub fn portable(pid: i32, here: &Cpu) -> Option<Cpu> {
    told(&read(pid, "environ"), here)
}

/// The same by its environment.
pub fn told(environment: &[u8], here: &Cpu) -> Option<Cpu> {
    let (visible, limit) = Block(environment).visible(here)?;
    (limit == Limit::Portable).then(|| visible.portable())
}

/// Whether this process has been started as a portable one itself.
pub fn inherited() -> bool {
    std::env::var_os(PORTABLE).is_some()
}

/// Changes this process's environment so that the program which it becomes sees no more than `common`, what all nodes have; `None`: it is to
/// see everything, although this process did not. What the program is bound to then.
pub fn set(common: Option<&Cpu>, here: &Cpu) -> Cpu {
    match common {
        Some(common) => export(here, common, Limit::Portable, true),
        None => select(Limit::None),
    }
    common.map_or(*here, Cpu::portable)
}

#[cfg(test)]
mod tests;
