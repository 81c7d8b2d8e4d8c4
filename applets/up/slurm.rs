//! Reads the Slurm allocation of this process, and starts job steps in it.

pub(super) mod forward;
pub(super) mod preemption;

use std::env;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use super::link::{PROGRAM_TIMEOUT, report_delay, waiting_for};
use super::protocol::Resources;
use crate::config::temporary::SLURM_JOB_ID as JOB_ID;
use crate::ssh::timed;
use crate::sys::launch::set_variable;

/// For an answer of the controller that a node can do without.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(3);
const CPUS: &str = "SLURM_JOB_CPUS_PER_NODE";
/// The prefix under which the job's variables are passed through srun.
const SAVED: &str = "MOS_SAVED_";
/// srun takes most other variables as options, which are meant for the user's own steps.
const KEPT: [&str; 7] = [
    JOB_ID,
    "SLURM_CLUSTER_NAME",
    "SLURM_CONF",
    "SLURM_CONF_SERVER",
    "SLURM_JWT",
    "SLURM_THREADS_PER_CORE",
    "SLURM_WORKING_CLUSTER",
];

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("no hosts and no kept cluster; use \"mos up HOST... -- COMMAND\", sbatch or salloc")]
    NoJob,
    #[error("heterogeneous Slurm jobs are not supported; request all nodes in one component")]
    Heterogeneous,
    #[error("srun has started this command more than once; run it without srun")]
    SeveralTasks,
    #[error("Slurm job {0} is not running")]
    NotRunning(String),
    #[error("Slurm job {0} belongs to another user")]
    NotOwn(String),
    #[error("Slurm job {0} is not running \"mos up -- COMMAND\", or its cluster is still starting")]
    NoCluster(String),
    #[error("cannot run {0}: {1}")]
    Spawn(&'static str, io::Error),
    #[error("scontrol failed: {0}")]
    Query(String),
    #[error(
        "cannot determine the allocated CPUs and memory from {CPUS} and \"scontrol --details show job\""
    )]
    Format,
}

pub fn is_in_job() -> bool {
    env::var_os(JOB_ID).is_some()
}

/// Whether this process is in a job that is not known to be ending.
pub fn is_job_running() -> bool {
    env::var(JOB_ID).is_ok_and(|id| {
        !scontrol(&["show", "job", &id]).is_ok_and(|it| running_job(&it, &id).is_err())
    })
}

/// A node of the job.
pub struct Host {
    pub name: String,
    pub resources: Resources,
}

pub struct Allocation {
    /// The node of this process.
    pub home: Host,
    pub others: Vec<Host>,
}

impl Allocation {
    /// Only a batch script is known to have all of the job's CPUs on its machine: the shell of
    /// salloc may be on a login node. Any other caller is executed again in a step of its own.
    pub fn enter() -> io::Result<Allocation> {
        let own = env::var("SLURMD_NODENAME").unwrap_or_default();
        let is_own_step = restore_variables();
        let Job {
            hosts: mut others,
            is_batch_script,
        } = Job::read().map_err(io::Error::other)?;
        let position = others.iter().position(|it| it.name == own);
        let home = others.remove(position.unwrap_or(0));
        if position.is_some() && (is_own_step || is_batch_script) {
            return Ok(Allocation { home, others });
        }
        let mut srun = home.srun();
        srun.envs(variables().map(|(name, value)| (format!("{SAVED}{name}"), value)));
        let is_terminal =
            io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
        srun.arg(if is_terminal {
            "--pty"
        } else {
            "--disable-status"
        });
        let error = srun
            .arg(env::current_exe()?)
            .args(env::args_os().skip(1))
            .exec();
        Err(io::Error::other(Error::Spawn("srun", error)))
    }
}

/// What the job of this process has on this machine.
pub struct Share {
    pub job: String,
    /// This machine's name in Slurm.
    pub node: String,
    pub resources: Option<Resources>,
    pub elapsed: Duration,
    pub time_limit: Option<Duration>,
}

impl Share {
    /// `None` outside a job, and on a machine that is not one of its nodes. The job's variables
    /// stand in for scontrol if that is missing or fails. `is_submitted`: node 1 knows the time
    /// limit, so a slow controller is not awaited.
    pub fn read(is_submitted: bool) -> Option<Share> {
        let (id, own) = (env::var(JOB_ID).ok()?, env::var("SLURMD_NODENAME").ok()?);
        let limit = if is_submitted {
            PROMPT_TIMEOUT
        } else {
            PROGRAM_TIMEOUT
        };
        let read = || {
            let details = scontrol_within(&["--details", "show", "job", &id], limit)?;
            let job = running_job(&details, &id)?;
            let time = |key| field(job, key).and_then(parse_time);
            let host = read_hosts(job)?.into_iter().find(|it| it.name == own);
            Ok::<_, Error>(host.map(|host| Share {
                job: id.clone(),
                node: host.name,
                resources: Some(host.resources),
                elapsed: time("RunTime=").unwrap_or_default(),
                time_limit: time("TimeLimit="),
            }))
        };
        read().unwrap_or_else(|why| {
            if !is_submitted {
                eprintln!("mos up: warning: the time limit of job {id} is unknown: {why}");
            }
            Some(Share {
                job: id,
                node: own,
                resources: resources_of(|name| env::var(name).ok()?.parse().ok()),
                elapsed: Duration::ZERO,
                time_limit: None,
            })
        })
    }
}

/// What the numeric variables of a job say of this machine.
fn resources_of(variable: impl Fn(&str) -> Option<u32>) -> Option<Resources> {
    let cpus = variable("SLURM_CPUS_ON_NODE")?;
    let of_cpus = || variable("SLURM_MEM_PER_CPU")?.checked_mul(cpus);
    Some(Resources {
        cpus: cpus.try_into().ok()?,
        memory_mb: variable("SLURM_MEM_PER_NODE")
            .or_else(of_cpus)
            .filter(|it| *it > 1),
    })
}

/// Parses `[DAYS-]HOURS:MINUTES:SECONDS`.
fn parse_time(text: &str) -> Option<Duration> {
    let (days, clock) = text.split_once('-').unwrap_or(("0", text));
    let parts = [days].into_iter().chain(clock.split(':'));
    let parts: Vec<u32> = parts.map(|it| it.parse().ok()).collect::<Option<_>>()?;
    let [days, hours, minutes, seconds] = <[u32; 4]>::try_from(parts).ok()?.map(u64::from);
    let minutes = (days * 24 + hours) * 60 + minutes;
    Some(Duration::from_secs(minutes * 60 + seconds))
}

impl Host {
    pub fn srun(&self) -> Command {
        srun_on(&self.name)
    }
}

/// Starts one task with all that the job has on `node`, without blocking other steps.
fn srun_on(node: &str) -> Command {
    let mut srun = Command::new("srun");
    for (name, _) in variables().filter(|it| !KEPT.contains(&it.0.as_str())) {
        srun.env_remove(name);
    }
    srun.args(["--job-name=mos", "--nodes=1", "--ntasks=1", "--overlap"]);
    srun.args(["--mem=0", "--mpi=none", "--export=ALL", "--quiet"]);
    srun.arg(format!("--nodelist={node}"));
    // A step has all CPUs by default. With --cpus-per-task, it may get fewer if nodes differ.
    srun.arg("--cpu-bind=none");
    srun
}

fn variables() -> impl Iterator<Item = (String, std::ffi::OsString)> {
    let all = env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    all.filter(|(name, _)| name.starts_with("SLURM_") || name.starts_with("SRUN_"))
}

/// Replaces the variables of the step that [`Allocation::enter`] has started with those of its
/// caller. Returns whether this is such a step.
fn restore_variables() -> bool {
    if env::var_os(format!("{SAVED}{JOB_ID}")).is_none() {
        return false;
    }
    variables().for_each(|(name, _)| set_variable(&name, None));
    for (saved, value) in env::vars_os() {
        let saved = saved.to_string_lossy();
        if let Some(name) = saved.strip_prefix(SAVED) {
            set_variable(name, Some(&value));
            set_variable(&saved, None);
        }
    }
    true
}

struct Job {
    /// At least one.
    hosts: Vec<Host>,
    /// Whether this process is part of the job's batch script, and not of a step.
    is_batch_script: bool,
}

impl Job {
    fn read() -> Result<Job, Error> {
        let id = env::var(JOB_ID).map_err(|_| Error::NoJob)?;
        if env::var_os("SLURM_HET_SIZE").is_some() {
            return Err(Error::Heterogeneous);
        }
        let details = scontrol(&["--details", "show", "job", &id])?;
        let job = running_job(&details, &id)?;
        // sbatch and salloc pass on the variables of the step in which they were run.
        let is_running = |step| {
            scontrol(&["show", "step", &format!("{id}.{step}")])
                .is_ok_and(|it| it.contains("StepId="))
        };
        let is_in_step = env::var("SLURM_STEP_ID").is_ok_and(is_running);
        if is_in_step && is_one_of_several_tasks() {
            return Err(Error::SeveralTasks);
        }
        Ok(Job {
            hosts: read_hosts(job)?,
            is_batch_script: !is_in_step && field(job, "BatchFlag=") != Some("0"),
        })
    }
}

/// What the first task starts may run only once, like a command in the shell of `srun --pty`.
fn is_one_of_several_tasks() -> bool {
    let differs = |name, value| env::var(name).is_ok_and(|it| it != value);
    let is_task = env::var("SLURM_TASK_PID") == Ok(std::process::id().to_string());
    differs("SLURM_PROCID", "0")
        || is_task && differs("SLURM_STEP_NUM_TASKS", "1") && !io::stdin().is_terminal()
}

fn read_hosts(job: &str) -> Result<Vec<Host>, Error> {
    // `srun --jobid` may set only a name with a suffix.
    let names = ["", "_HET_GROUP_0", "_PACK_GROUP_0"].map(|it| format!("{CPUS}{it}"));
    let counts = names.iter().find_map(|it| env::var(it).ok());
    let counts = counts.and_then(|text| parse_counts(&text));
    let mut counts = counts.ok_or(Error::Format)?.into_iter();
    let mut hosts = Vec::new();
    for (list, memory_mb) in parse_memory(job)? {
        for name in scontrol(&["show", "hostnames", list])?.lines() {
            let cpus = counts.next().ok_or(Error::Format)?;
            hosts.push(Host {
                name: name.into(),
                resources: Resources { cpus, memory_mb },
            });
        }
    }
    match hosts.is_empty() || counts.next().is_some() {
        true => Err(Error::Format),
        false => Ok(hosts),
    }
}

fn scontrol(args: &[&str]) -> Result<String, Error> {
    let run = || scontrol_within(args, PROGRAM_TIMEOUT);
    report_delay(&|| waiting_for("mos up", "scontrol"), run)
}

fn scontrol_within(args: &[&str], limit: Duration) -> Result<String, Error> {
    let output = timed::output(Command::new("scontrol").args(args), limit);
    let output = output.map_err(|error| Error::Spawn("scontrol", error))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into()),
        false => Err(Error::Query(
            String::from_utf8_lossy(&output.stderr).trim().into(),
        )),
    }
}

/// Expands a list such as `4(x2),1`.
fn parse_counts(text: &str) -> Option<Vec<u16>> {
    let mut counts = Vec::new();
    for item in text.split(',') {
        let (count, times) = item.split_once("(x").unwrap_or((item, "1)"));
        let times: u16 = times.strip_suffix(')')?.parse().ok()?;
        counts.extend(std::iter::repeat_n(
            count.parse::<u16>().ok()?,
            times.into(),
        ));
    }
    Some(counts)
}

fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split_whitespace().find_map(|it| it.strip_prefix(key))
}

/// The part of scontrol's output that describes job `id`.
fn running_job<'a>(details: &'a str, id: &str) -> Result<&'a str, Error> {
    // The ID of one task of an array selects all of them.
    let mut jobs = details
        .split("\nJobId=")
        .map(|it| it.trim_start_matches("JobId="));
    let job = jobs
        .find(|it| it.split(' ').next() == Some(id))
        .ok_or(Error::Format)?;
    if field(job, "JobState=") != Some("RUNNING") {
        return Err(Error::NotRunning(id.into()));
    }
    Ok(job)
}

/// The node lists of a job, with the memory on each of their nodes. No variable has that for all
/// ways of requesting it.
fn parse_memory(job: &str) -> Result<Vec<(&str, Option<u32>)>, Error> {
    let parse = |line| {
        let megabytes = field(line, "Mem=")?.parse().ok()?;
        // 0: Slurm does not allocate memory. 1: the node's RealMemory is not configured.
        Some((field(line, "Nodes=")?, (megabytes > 1).then_some(megabytes)))
    };
    let lines = job
        .lines()
        .filter(|it| it.trim_start().starts_with("Nodes="));
    lines.map(|it| parse(it).ok_or(Error::Format)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_cpu_counts_are_expanded() {
        assert_eq!(parse_counts("4(x2),1"), Some(vec![4, 4, 1]));
        for text in ["", "4(x2", "4,", "x", "1(x99999999999)"] {
            assert_eq!(parse_counts(text), None, "{text}");
        }
    }

    #[test]
    fn variables_give_the_memory_for_each_cpu_or_for_all() {
        let memory = |name, megabytes| {
            let variables = [("SLURM_CPUS_ON_NODE", 4), (name, megabytes)];
            let value = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1);
            resources_of(value).unwrap().memory_mb
        };
        assert_eq!(memory("SLURM_MEM_PER_CPU", 500), Some(2000));
        assert_eq!(memory("SLURM_MEM_PER_NODE", 500), Some(500));
        assert_eq!(memory("SLURM_MEM_PER_NODE", 0), None);
    }

    #[test]
    fn times_may_have_days() {
        let seconds = ["00:02:05", "2-01:00:00", "UNLIMITED", "5"].map(parse_time);
        let expected = [Some(125), Some(176_400), None, None];
        assert_eq!(seconds.map(|it| it.map(|it| it.as_secs())), expected);
    }

    #[test]
    fn only_the_own_task_of_an_array_counts() {
        let details = "JobId=71 ArrayJobId=7\n JobState=COMPLETED\n Nodes=x Mem=9\n\n\
            JobId=7 ArrayJobId=7\n JobState=RUNNING\n NumNodes=4\n Nodes=a[1-2] CPU_IDs=0 Mem=500\n \
            Nodes=b CPU_IDs=0 Mem=0\n Nodes=c CPU_IDs=0 Mem=1\n";
        let expected = [("a[1-2]", Some(500)), ("b", None), ("c", None)];
        assert_eq!(
            running_job(details, "7").and_then(parse_memory).unwrap(),
            expected
        );
        assert!(matches!(
            running_job(details, "71"),
            Err(Error::NotRunning(_))
        ));
    }
}
