//! Repeats `mos --job ID COMMAND` in a step of that job, on the home node of its cluster.
//!
//! Home is usually the job's first node. If it is not, the cluster's node there knows its name.

use std::convert::Infallible;
use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;

use super::{Error, JOB_ID, field, scontrol, srun_on};
use crate::applets::up::roster::FIRST;
use crate::config::HostNames;
use crate::config::temporary::Node;
use crate::sys::unix;

/// The node on which the step was started.
const FORWARDED: &str = "MOS_FORWARDED_TO";

/// This machine's name in Slurm, if this process was started by [`forward_to_job`].
pub(crate) fn forwarded_to() -> Option<String> {
    env::var(FORWARDED).ok()
}

/// `server` is the cluster's node on this machine, if there is one.
pub(crate) fn forward_to_job(
    id: &str,
    server: Option<&Node>,
    command: &[OsString],
) -> io::Result<Infallible> {
    let home = server.and_then(|it| HostNames::of(&it.paths).of_number(FIRST));
    let (id, host) = match (home, forwarded_to()) {
        (Some(home), here) if here.as_ref() != Some(&home) => Ok((id.to_owned(), home)),
        (_, Some(_)) => Err(Error::NoCluster(id.into())),
        (_, None) => scontrol(&["show", "job", id]).and_then(|it| locate(&it, id, unix::euid())),
    }
    .map_err(io::Error::other)?;
    let mut srun = srun_on(&host);
    srun.env(JOB_ID, &id).env(FORWARDED, &host);
    srun.args([&format!("--jobid={id}"), "--chdir=/"]);
    match io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal() {
        true => srun.arg("--pty"),
        false => srun.args(["--disable-status", "--input=none"]),
    };
    srun.arg(env::current_exe()?).args(["--job", &id]);
    let error = srun.args(command).exec();
    Err(io::Error::other(Error::Spawn("srun", error)))
}

/// The plain ID and the first node of job `id`, which must be a running job of user `uid`.
fn locate(details: &str, id: &str, uid: u32) -> Result<(String, String), Error> {
    let plain = match id.contains('_') {
        true => field(details, "JobId=").unwrap_or(id),
        false => id,
    };
    let not_running = || Error::NotRunning(id.into());
    let job = super::running_job(details, plain).map_err(|_| not_running())?;
    // A job's name, which precedes this field, may contain anything.
    let owner = job
        .lines()
        .find(|it| it.trim_start().starts_with("UserId="));
    let owner = owner.and_then(|it| field(it, "UserId="));
    if !owner.is_some_and(|it| it.ends_with(&format!("({uid})"))) {
        return Err(Error::NotOwn(id.into()));
    }
    let host = field(job, "BatchHost=").ok_or_else(not_running)?;
    Ok((plain.into(), host.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_job_of_the_user_is_located() {
        let job = "JobId=71 ArrayJobId=7 ArrayTaskId=2 JobName=x UserId=bob(6)\n \
            UserId=ann(5) GroupId=ann(5)\n JobState=RUNNING\n BatchHost=n3\n";
        for id in ["71", "7_2"] {
            assert_eq!(locate(job, id, 5).unwrap(), ("71".into(), "n3".into()));
        }
        assert!(matches!(locate(job, "71", 6), Err(Error::NotOwn(_))));
        let pending = job.replace("RUNNING", "PENDING");
        assert!(matches!(
            locate(&pending, "71", 5),
            Err(Error::NotRunning(_))
        ));
    }
}
