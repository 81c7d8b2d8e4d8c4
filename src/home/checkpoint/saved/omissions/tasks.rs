//! The allow-list for attributes of processes and threads.
//!
//! A restarted job inherits from `mosrun -R` whatever is not restored. The mover has the attributes
//! with which the job was started, so any other difference from the mover will be lost.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use rustix::process::{DumpableBehavior, dumpable_behavior};

use super::fields;
use crate::image::format::calls::{Calls, Question};
use crate::sys::credentials::Credentials;
use crate::sys::scheduling::Scheduling;
use crate::sys::tuning::Tuning;
use crate::sys::{abi, job, namespace, process, procfs};

/// The lines of `/proc/PID/status` that may differ, besides memory sizes.
const KNOWN_FIELDS: [&str; 3] = [
    // Restored.
    "Name Umask Tgid Pid PPid NStgid NSpid NSpgid NSsid Threads SigPnd ShdPnd SigBlk SigIgn SigCgt \
     THP_enabled Speculation_Store_Bypass SpeculationIndirectBranch",
    // Maintained by the kernel or the dynamic loader.
    "State Ngid FDSize SigQ CoreDumping Mems_allowed Mems_allowed_list voluntary_ctxt_switches \
     nonvoluntary_ctxt_switches x86_Thread_features_locked",
    // Examined separately.
    "TracerPid Seccomp Seccomp_filters untag_mask x86_Thread_features Cpus_allowed \
     Cpus_allowed_list Gid Groups CapEff CapBnd",
];

/// The inheritable attributes of a thread.
pub(super) struct Task {
    /// Values by description.
    attributes: BTreeMap<String, String>,
    credentials: Credentials,
    tuning: Tuning,
    scheduling: Scheduling,
}

impl Task {
    /// `private`: the job has the namespaces of `mosrun -X`, which a restart recreates.
    pub(super) fn of(tid: i32, private: bool) -> io::Result<Task> {
        let read = |file| {
            fs::read(format!("/proc/{tid}/{file}"))
                .map(|it| String::from_utf8_lossy(&it).into_owned())
        };
        let mut attributes = BTreeMap::new();
        for (name, value) in fields(&read("status")?).filter(|(_, value)| !value.ends_with(" kB")) {
            attributes.extend(describe(name).map(|what| (what, value.to_owned())));
        }
        for entry in fs::read_dir(format!("/proc/{tid}/ns"))? {
            let kind = entry?.file_name().to_string_lossy().into_owned();
            if !(private && ["mnt", "user"].contains(&kind.as_str())) {
                // A PID namespace has no link until it has a process.
                let link = procfs::namespace(tid, &kind).unwrap_or_default();
                attributes.insert(format!("the {kind} namespace"), link);
            }
        }
        for (file, what) in [
            ("attr/current", "the security label"),
            ("loginuid", "the login UID"),
            ("cgroup", "the cgroup"),
        ] {
            attributes.insert(what.into(), read(file).unwrap_or_default());
        }
        let task = Task {
            attributes,
            credentials: Credentials::of(tid)?,
            tuning: Tuning::of(tid)?,
            scheduling: Scheduling::of(tid)?,
        };
        match procfs::thread_stat(tid)?.exiting {
            true => Err(io::ErrorKind::NotFound.into()),
            false => Ok(task),
        }
    }

    /// Describes what this thread loses. A restart creates it from the `first` of its process.
    pub(super) fn omitted(&self, first: &Task, mover: &Task) -> Vec<String> {
        let (own, original) = (&self.credentials, &mover.credentials);
        let inherited_nice = first.scheduling.nice.max(mover.scheduling.nice);
        let checks = [
            (!own.has_groups_of(original), "the changed group IDs"),
            (
                namespace::is_root() && !own.has_capabilities_of(original),
                "the reduced capabilities",
            ),
            (self.scheduling.nice < inherited_nice, "the nice value"),
            (
                self.scheduling.policy == 0 && first.scheduling.policy != 0,
                "the scheduling policy of a thread",
            ),
        ];
        let changed = self.attributes.iter().filter(|(what, value)| {
            // Without CAP_SYS_ADMIN, mosrun itself sets no_new_privs, and mosd may delegate capabilities.
            let is_managed = *what == PRIVILEGES_FLAG || what.starts_with("the Cap");
            mover.attributes.get(*what) != Some(value)
                && (!is_managed || namespace::is_root() && original.may_restore())
        });
        let found = checks
            .into_iter()
            .filter_map(|(lost, what)| lost.then_some(what));
        let found = found
            .chain(self.tuning.changes(&mover.tuning))
            .map(str::to_owned);
        found.chain(changed.map(|(what, _)| what.clone())).collect()
    }
}

const PRIVILEGES_FLAG: &str = "the NoNewPrivs attribute";

fn describe(field: &str) -> Option<String> {
    let mut known = KNOWN_FIELDS.iter().flat_map(|list| list.split(' '));
    (!known.any(|name| name == field)).then(|| format!("the {field} attribute"))
}

/// Describes the omitted state that can be read reliably only while `pid` is stopped.
pub(super) fn omitted_when_stopped(
    pid: i32,
    calls: &mut impl Calls,
) -> io::Result<Vec<&'static str>> {
    const PR_GET_DUMPABLE: u64 = 3;
    const PR_GET_SECUREBITS: u64 = 27;
    const PR_GET_IO_FLUSHER: u64 = 58;
    const DEFAULTS: [(u64, i64, &str); 3] = [
        (PR_GET_DUMPABLE, 1, "the dumpable attribute"),
        (PR_GET_SECUREBITS, 0, "the securebits flags"),
        (PR_GET_IO_FLUSHER, 0, "the IO_FLUSHER state"),
    ];
    let questions = DEFAULTS.map(|(option, ..)| Question {
        nr: abi::SYS_PRCTL,
        args: [option, 0, 0, 0, 0, 0],
        at: None,
    });
    let mut found = Vec::new();
    for ((value, _), (_, default, what)) in calls.ask(&questions)?.into_iter().zip(DEFAULTS) {
        found.extend((value >= 0 && value != default).then_some(what));
    }
    found.extend(keyrings_and_numa_policy(pid, calls)?);
    found.extend(locks_new_mappings(calls)?.then_some("the MCL_FUTURE setting"));
    found.extend(has_landlock_rules(pid, calls)?.then_some("the Landlock rules"));
    let mut contexts = Vec::from_iter(
        procfs::threads(pid)?
            .into_iter()
            .filter_map(filesystem_context),
    );
    contexts.dedup();
    found.extend((contexts.len() > 1).then_some("the separate directory or umask of a thread"));
    found.extend((exit_signal(pid) != Some(abi::SIGCHLD)).then_some("the termination signal"));
    Ok(found)
}

fn keyrings_and_numa_policy(pid: i32, calls: &mut impl Calls) -> io::Result<Vec<&'static str>> {
    const KEY_SPEC_THREAD_KEYRING: i64 = -1;
    const KEY_SPEC_PROCESS_KEYRING: i64 = -2;
    const KEY_SPEC_SESSION_KEYRING: i64 = -3;
    const KEYCTL_GET_KEYRING_ID: u64 = 0;
    let keyring = |which: i64| Question {
        nr: abi::SYS_KEYCTL,
        args: [KEYCTL_GET_KEYRING_ID, which as u64, 0, 0, 0, 0],
        at: None,
    };
    let policy = Question {
        nr: abi::SYS_GET_MEMPOLICY,
        args: [0; 6],
        at: Some(0),
    };
    let replies = calls.ask(&[
        keyring(KEY_SPEC_THREAD_KEYRING),
        keyring(KEY_SPEC_PROCESS_KEYRING),
        keyring(KEY_SPEC_SESSION_KEYRING),
        policy,
    ])?;
    let [
        (thread, _),
        (process, _),
        (session, _),
        (result, [mode, ..]),
    ] = replies[..]
    else {
        return Err(io::ErrorKind::UnexpectedEof.into());
    };
    // Each user namespace has a default session keyring of its own.
    let [own, original] = [pid, process::pid()].map(|it| procfs::namespace(it, "user").ok());
    let has_joined = session > 0 && own == original && session != job::session_keyring();
    let found = [
        has_joined.then_some("the session keyring"),
        (thread > 0 || process > 0).then_some("the keyring"),
        (result == 0 && mode as u32 != 0).then_some("the NUMA policy"),
    ];
    Ok(found.into_iter().flatten().collect())
}

/// The kernel does not show this setting of mlockall(2), but refuses to discard locked pages.
fn locks_new_mappings(calls: &mut impl Calls) -> io::Result<bool> {
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS;
    let page = calls.raw_call(abi::SYS_MMAP, [0, 1, 0, flags, u64::MAX, 0])?;
    let Ok(page) = u64::try_from(page) else {
        // RLIMIT_MEMLOCK applies only with this setting.
        return Ok(page == -i64::from(abi::EAGAIN));
    };
    let result = calls.raw_call(abi::SYS_MADVISE, [page, 1, abi::MADV_DONTNEED, 0, 0, 0])?;
    calls.raw_call(abi::SYS_MUNMAP, [page, 1, 0, 0, 0, 0])?;
    Ok(result == -i64::from(abi::EINVAL))
}

/// The kernel does not show Landlock rules, but forbids inspecting a process that lacks them.
/// That is conclusive only if `pid` would otherwise be allowed to inspect the mover.
fn has_landlock_rules(pid: i32, calls: &mut impl Calls) -> io::Result<bool> {
    let identity = |pid| {
        let status = fs::read(format!("/proc/{pid}/status")).ok()?;
        let mut parts = Vec::from_iter(
            fields(&String::from_utf8_lossy(&status))
                .filter(|(name, _)| ["Uid", "Gid", "CapPrm"].contains(name))
                .map(|(_, value)| value.to_owned()),
        );
        for kind in ["pid", "user"] {
            parts.push(procfs::namespace(pid, kind).ok()?);
        }
        Some(parts)
    };
    let mut is_denied = |target: i32| {
        let result = calls.raw_call(abi::SYS_GET_ROBUST_LIST, [target as u64, 0, 0, 0, 0, 0]);
        result.map(|it| it == -i64::from(abi::EPERM))
    };
    let mover = process::pid();
    Ok(is_denied(mover)?
        && !is_denied(0)?
        && dumpable_behavior()? == DumpableBehavior::Dumpable
        && identity(pid).is_some_and(|it| Some(it) == identity(mover)))
}

fn filesystem_context(tid: i32) -> Option<(PathBuf, PathBuf, u32)> {
    let link = |name| fs::read_link(format!("/proc/{tid}/{name}")).ok();
    Some((link("cwd")?, link("root")?, procfs::status(tid).ok()?.umask))
}

/// The signal that the parent receives when `pid` exits.
fn exit_signal(pid: i32) -> Option<i32> {
    const FIELDS_AFTER_NAME: usize = 35;
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    stat.rsplit_once(") ")?
        .1
        .split(' ')
        .nth(FIELDS_AFTER_NAME)?
        .parse()
        .ok()
}
