//! Defaults that make process pools, builds and MPI use the cluster.
//!
//! The CPU count that the kernel reports is left alone, because it also sizes thread pools, whose
//! threads all run on one node. Each tool is given its own setting instead: in the job's
//! environment here, by [`tool`] when it is executed, or by the Python hook.

mod cache;
mod capacity;
mod counters;
mod go;
mod mpi;
mod taskset;
pub mod tool;

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::num::NonZeroU32;
use std::path::PathBuf;

use crate::applets::nproc;
use crate::config::{Disabled, Feature};
use crate::home::program::{WORKERS, set_parent_of_workers};
use crate::sys::affinity;
use crate::sys::launch::set_variable;

/// Variables that set a number of processes, and the text before the number. make reads
/// `GNUMAKEFLAGS` first, so `MAKEFLAGS` and its command line override it.
const VARIABLES: [(&str, &str); 5] = [
    ("GNUMAKEFLAGS", "-j"),
    ("CARGO_BUILD_JOBS", ""),
    ("CMAKE_BUILD_PARALLEL_LEVEL", ""),
    ("PYTEST_XDIST_AUTO_NUM_WORKERS", ""),
    ("MC_CORES", ""),
];

/// Variables that replace a program's count of CPUs.
const JULIA: &str = "JULIA_CPU_THREADS";
const GNU_PARALLEL: &str = "PARALLEL_CPUINFO";

/// Set by `--local-counts`: only pools and builds get the job's count, not programs that count CPUs.
const LOCAL_COUNTS: &str = "MOS_LOCAL_COUNTS";
/// The hook sets this in the workers of pools.
const IN_WORKER: &str = "MOS_IN_WORKER";
/// There it also sets this, to the size of the pool.
const POOL_WORKERS: &str = "MOS_POOL_WORKERS";
/// The most CPUs of a server, if that is more than home has for the job.
const SERVER_CPUS: &str = "MOS_SERVER_CPUS";
/// The affinity mask with which the job has started, as a list of numbers.
const HOME_CPUS: &str = "MOS_HOME_CPUS";
/// The default size of new pools. It exceeds the job's count if a notebook's cluster has grown.
const POOL_SIZE: &str = "MOS_POOL_SIZE";
/// Tells the hook that it is in a Jupyter kernel, and the path of this binary.
pub(super) const KERNEL: &str = "MOS_KERNEL";

/// R's future package takes the least of several counts. This list omits those of the local machine.
const R_METHODS: (&str, &str) = (
    "R_PARALLELLY_AVAILABLECORES_METHODS",
    "MOS_WORKERS,mc.cores,BiocParallel,_R_CHECK_LIMIT_CORES_,custom",
);

/// The value of `mosrun --workers`.
#[derive(Clone, Copy)]
pub enum Workers {
    OnePerCpu,
    Exactly(NonZeroU32),
}

impl Workers {
    /// Changes the environment and the fd limit that the job will inherit.
    pub fn export(self, needs_mb: Option<u32>, portable: Option<bool>) -> io::Result<()> {
        let (count, largest) = match (self, inherited()) {
            (Workers::Exactly(count), _) | (_, Some(count)) => (count, None),
            (Workers::OnePerCpu, None) => {
                // Jupyter would give up on the kernel, which counts again for each pool.
                if env::var_os(KERNEL).is_none() {
                    nproc::await_size();
                }
                let (cpus, largest) = nproc::survey(needs_mb, portable)?;
                (
                    NonZeroU32::new(cpus.total()).unwrap_or(NonZeroU32::MIN),
                    Some(largest),
                )
            }
        };
        if matches!(self, Workers::Exactly(_)) || inherited().is_none() {
            capacity::raise_fd_limit(count.get());
            capacity::warn_unless_fitting(count.get());
            set_variable(IN_WORKER, None);
            set_variable(POOL_WORKERS, None);
            let cpus = affinity::allowed().unwrap_or_default();
            let largest = nproc::largest_server(largest).filter(|it| *it as usize > cpus.len());
            let largest = largest.map(|it| OsString::from(it.to_string()));
            set_variable(SERVER_CPUS, largest.as_deref());
            let cpus = Vec::from_iter(cpus.iter().map(usize::to_string)).join(",");
            set_variable(HOME_CPUS, Some(cpus.as_ref()));
        }
        export_count(count, count);
        if env::var_os(R_METHODS.0).is_none() {
            set_variable(R_METHODS.0, Some(R_METHODS.1.as_ref()));
        }
        set_parent_of_workers();
        export_python_hook()
    }
}

/// Applies `--local-counts`.
pub fn keep_counts_local() {
    set_variable(LOCAL_COUNTS, Some("1".as_ref()));
}

/// Tells the hook which tasks of lost workers to repeat. An enclosing `--retry-tasks` still applies.
pub fn export_retries(retries_all: bool, survives: bool) {
    const VARIABLE: &str = "MOS_RETRY_TASKS";
    let value = match retries_all || env::var_os(VARIABLE).is_some_and(|it| it == "all") {
        true => Some("all"),
        false => survives.then_some("safe"),
    };
    set_variable(VARIABLE, value.map(AsRef::as_ref));
}

fn has_local_counts() -> bool {
    env::var_os(LOCAL_COUNTS).is_some_and(|it| !it.is_empty())
}

/// The variables that hold a count, and their values.
fn values(
    (count, pool_size): (NonZeroU32, NonZeroU32),
) -> impl Iterator<Item = (&'static str, OsString)> {
    let of_pools = VARIABLES.map(|(name, prefix)| (name, format!("{prefix}{pool_size}")));
    let of_cpus = [
        (JULIA, count.to_string()),
        (GNU_PARALLEL, counters::for_gnu_parallel(count.get())),
    ];
    (of_pools.into_iter().chain(of_cpus)).map(|(name, value)| (name, value.into()))
}

/// Removes the count of the enclosing job from the environment. The user's own values stay.
pub fn forget_count() {
    let pool_size = number(POOL_SIZE).or(inherited());
    for (name, value) in inherited().zip(pool_size).into_iter().flat_map(values) {
        if env::var_os(name) == Some(value) {
            set_variable(name, None);
        }
    }
    go::forget(pool_size);
    set_variable(POOL_SIZE, None);
    set_variable(WORKERS, None);
}

/// Puts the number of CPUs and the default size of pools in the environment, in place of those of
/// the enclosing job.
pub fn export_count(count: NonZeroU32, pool_size: NonZeroU32) {
    forget_count();
    set_variable(POOL_SIZE, Some(pool_size.to_string().as_ref()));
    set_variable(WORKERS, Some(count.to_string().as_ref()));
    for (name, value) in values((count, pool_size)) {
        let is_declined = [JULIA, GNU_PARALLEL].contains(&name) && has_local_counts();
        if env::var_os(name).is_none() && !is_declined && !would_override_user(name) {
            set_variable(name, Some(&value));
        }
    }
    go::export(pool_size.get());
}

/// Whether this variable would take precedence over a count that the user has set elsewhere.
fn would_override_user(name: &str) -> bool {
    match name {
        // cmake puts its count on the command line of make.
        "CMAKE_BUILD_PARALLEL_LEVEL" => env::var("MAKEFLAGS").is_ok_and(|flags| {
            (flags.split_whitespace()).any(|word| word.trim_start_matches('-').starts_with('j'))
        }),
        "CARGO_BUILD_JOBS" => cargo_config_sets_jobs(),
        _ => false,
    }
}

fn cargo_config_sets_jobs() -> bool {
    let current = env::current_dir().unwrap_or_default();
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(env::home_dir()?.join(".cargo")));
    let sets_jobs = |line: &str| {
        let key = line.split_once('=').map(|(key, _)| key.trim());
        matches!(key, Some("jobs" | "build.jobs"))
    };
    (current.ancestors().map(|it| it.join(".cargo")).chain(home))
        .flat_map(|directory| ["config", "config.toml"].map(|name| directory.join(name)))
        .any(|file| fs::read_to_string(file).is_ok_and(|text| text.lines().any(sets_jobs)))
}

/// The worker count of the job that this process belongs to.
pub fn inherited() -> Option<NonZeroU32> {
    number(WORKERS)
}

fn number(variable: &str) -> Option<NonZeroU32> {
    env::var(variable).ok()?.parse().ok()
}

/// Enables the fast path for Python's queues under `-b`. A job runs correctly without it.
pub fn export_fast_queues() {
    if Disabled::from_env().is_ok_and(|disabled| disabled.allows(Feature::PoolQueues))
        && let Err(error) = export_python_hook()
    {
        log::debug!("no Python hook: {error}");
    }
}

pub fn export_python_hook() -> io::Result<()> {
    macro_rules! files {
        ($($name:literal),*) => { [$(($name, include_bytes!($name).as_slice())),*] };
    }
    let modules = files![
        "sitecustomize.py",
        "_mos_adapter.py",
        "_mos_broker.py",
        "_mos_counts.py",
        "_mos_effects.py",
        "_mos_executor.py",
        "_mos_growth.py",
        "_mos_kernel.py",
        "_mos_losses.py",
        "_mos_messages.py",
        "_mos_notebook.py",
        "_mos_pool.py",
        "_mos_process.py",
        "_mos_sizes.py",
        "_mos_snapshot.py",
        "_mos_stalls.py",
        "_mos_submissions.py",
        "_mos_supervisor.py",
        "_mos_tasks.py",
        "_mos_template.py",
        "_mos_thread_pools.py",
        "_mos_threads.py",
        "_mos_warden.py"
    ];
    let queues = ("_mos_queues.py", include_bytes!("queues.py").as_slice());
    let directory = cache::store(&[&modules[..], &[queues]].concat())?;
    // An empty entry would add the current directory.
    let current = env::var_os("PYTHONPATH").filter(|path| !path.is_empty());
    let others = current.iter().flat_map(env::split_paths);
    let others = others.filter(|entry| *entry != directory);
    let path = env::join_paths([directory.clone()].into_iter().chain(others));
    set_variable("PYTHONPATH", Some(&path.map_err(io::Error::other)?));
    Ok(())
}
