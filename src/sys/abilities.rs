//! What this machine's kernel allows, as far as mos makes a difference of it (`mos check`, and mosd's log).

use std::{fs, io};

use serde::Serialize;

use super::ktls;
use super::lent;
use super::limits;
use super::mem;
use super::missing::Device;
use super::namespace;
use super::pagemap;
use super::probe;
use super::process;
use super::seccomp;

/// How much depends on something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Presence {
    Here,
    /// All works, but something is slower or less comfortable.
    Lacking,
    /// No process moves.
    Needed,
}

/// One thing that a kernel has or has not, or is set to.
#[derive(Clone, Debug, Serialize)]
pub struct Ability {
    pub name: &'static str,
    pub state: Presence,
    /// What was found.
    pub found: String,
    /// What one loses without it.
    pub without: &'static str,
    pub how: &'static str,
}

/// A yes or no with its words.
fn has(
    name: &'static str,
    here: bool,
    lack: Presence,
    [without, how]: [&'static str; 2],
) -> Ability {
    let (state, found) = match here {
        true => (Presence::Here, "yes"),
        false => (lack, "no"),
    };
    Ability {
        name,
        state,
        found: found.to_owned(),
        without,
        how,
    }
}

/// A file of `/proc` or `/sys` with one value; `None` where there is none.
fn value(path: &str) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

/// All of them, as they are for this user at this moment.
pub fn all() -> Vec<Ability> {
    vec![
        notifications(),
        tracing(),
        has(
            "synchronous seccomp wake-up (SYNC_WAKE_UP)",
            is_at_least(6, 6),
            Presence::Lacking,
            [
                "forwarded syscalls are slower",
                "upgrade to Linux 6.6 or later",
            ],
        ),
        has(
            "dirty page tracking (PAGEMAP_SCAN)",
            probe::passes(&|| pagemap::finds_changes() && probe::can_create_userfaultfd()),
            Presence::Lacking,
            [
                "a process is paused for its whole migration",
                "use Linux 6.7 or later; in a container, permit userfaultfd",
            ],
        ),
        has(
            "/dev/userfaultfd",
            Device::open().is_some(),
            Presence::Lacking,
            [
                "guests resume only after all their memory and mapped files have arrived",
                "on Linux 6.7 or later, run mosd as root or give it permission to open /dev/userfaultfd",
            ],
        ),
        has(
            "writing protected pages (/proc/PID/mem)",
            mem::yields_to_force(),
            Presence::Lacking,
            [
                "processes with protected memory migrate more slowly, and guests read CPU clocks more slowly",
                "boot with proc_mem.force_override=always",
            ],
        ),
        has(
            "user namespaces",
            has_user_namespaces(),
            Presence::Lacking,
            [
                "unless mosd runs as root, guests are confined by seccomp only, and their monotonic clock is slow to read",
                "enable them with sysctl (user.max_user_namespaces, kernel.unprivileged_userns_clone, kernel.apparmor_restrict_unprivileged_userns); in a container, permit unshare",
            ],
        ),
        has(
            "capabilities, if run as root",
            !namespace::is_limited_root(),
            Presence::Lacking,
            [
                "guests that root sends, or those of root's own cluster, run as root without capabilities instead of as another user",
                "in a container, add CAP_SYS_PTRACE, and keep CAP_SETUID, CAP_SETGID and CAP_KILL",
            ],
        ),
        has(
            "comparing processes (kcmp)",
            probe::passes(&|| process::same_memory(process::pid(), process::pid()).is_some()),
            Presence::Lacking,
            [
                "processes that might share memory or descriptors stay at home",
                "use a kernel built with CONFIG_KCMP; in a container, add CAP_SYS_PTRACE",
            ],
        ),
        has(
            "kernel TLS",
            ktls::available(),
            Presence::Lacking,
            [
                "connections to other nodes are encrypted by a relay, which is slower",
                "run \"modprobe tls\" as root, then mossetpe",
            ],
        ),
        clock(),
        groups(),
        descriptors(),
        killable_waits(),
        syscalls(),
        listener(),
    ]
}

const LISTENER_TAKEN: [&str; 2] = [
    "mosrun cannot start programs, because another seccomp listener supervises this process, and Linux allows only one",
    "in WSL2, set networkingMode=nat in .wslconfig and run \"wsl --shutdown\"; in a container or sandbox, turn off syscall interception",
];

fn listener() -> Ability {
    has(
        "seccomp listener available",
        probe::can_have_listener(),
        Presence::Needed,
        LISTENER_TAKEN,
    )
}

/// Gives an error of [`seccomp::install`] the cause and remedy that `mos check` shows.
pub(crate) fn explain_listener_error(error: io::Error) -> io::Error {
    let [cause, remedy] = LISTENER_TAKEN;
    match error.kind() {
        io::ErrorKind::ResourceBusy => io::Error::other(format!(
            "{}; fix: {remedy}",
            cause.trim_start_matches("mosrun ")
        )),
        _ => error,
    }
}

fn notifications() -> Ability {
    let mut ability = has(
        "seccomp notifications",
        seccomp::install_flags().is_ok(),
        Presence::Needed,
        [
            "mosrun cannot start programs",
            "upgrade to Linux 5.14 or later",
        ],
    );
    ability.found = release();
    ability
}

fn killable_waits() -> Ability {
    has(
        "seccomp notifications (WAIT_KILLABLE_RECV)",
        seccomp::can_wait_killable(),
        Presence::Lacking,
        [
            "guests' syscalls are slower, and signals interrupt more syscalls at home",
            "upgrade to Linux 5.19 or later",
        ],
    )
}

fn tracing() -> Ability {
    let scope = lent::ptrace_scope();
    let state = match scope {
        0 => Presence::Here,
        lent::DECLARED | 2 if lent::may_trace() => Presence::Here,
        lent::DECLARED | 2 => Presence::Lacking,
        _ => Presence::Needed,
    };
    let (without, how) = match scope {
        0..=2 => (
            "unless mosd runs as root, new processes start more slowly (scope 1) or users' programs cannot migrate (scope 2)",
            "run mosd as root, or run sysctl kernel.yama.ptrace_scope=0",
        ),
        _ => (
            "programs run but cannot migrate",
            "set kernel.yama.ptrace_scope below 3 in /etc/sysctl.d and reboot",
        ),
    };
    Ability {
        name: "tracing processes (kernel.yama.ptrace_scope)",
        state,
        found: scope.to_string(),
        without,
        how,
    }
}

fn syscalls() -> Ability {
    let missing = probe::missing();
    let mut ability = has(
        "syscalls needed for migration",
        missing.is_empty(),
        Presence::Needed,
        [
            "processes cannot migrate from or to this node",
            "permit them in the seccomp filter of the container or service \
             (docker run --cap-add SYS_PTRACE)",
        ],
    );
    if !missing.is_empty() {
        ability.found = format!("no {}", missing.join(", "));
    }
    ability
}

fn clock() -> Ability {
    let found = value("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    let found = found.unwrap_or_else(|| "unknown".to_owned());
    let slow = ["hpet", "acpi_pm", "jiffies", "refined-jiffies"].contains(&found.as_str());
    Ability {
        name: "fast clock source (vDSO)",
        state: if slow {
            Presence::Lacking
        } else {
            Presence::Here
        },
        found,
        without: "reading the clock takes a microsecond, for local processes and guests",
        how: "select the tsc clock source, or the hypervisor's",
    }
}

fn groups() -> Ability {
    let grouped = value("/proc/sys/kernel/sched_autogroup_enabled").is_some_and(|set| set == "1");
    has(
        "scheduler autogrouping disabled",
        !grouped,
        Presence::Lacking,
        [
            "mosd may respond slowly while one session keeps all CPUs busy",
            "run sysctl kernel.sched_autogroup_enabled=0",
        ],
    )
}

fn descriptors() -> Ability {
    const ENOUGH: u64 = 4096;
    let hard = limits::own(limits::RLIMIT_NOFILE).map_or(0, |(_, hard)| hard);
    Ability {
        name: "open files (ulimit -Hn)",
        state: match hard < ENOUGH {
            true => Presence::Lacking,
            false => Presence::Here,
        },
        found: hard.to_string(),
        without: "mosd serves fewer processes at a time",
        how: "raise nofile in /etc/security/limits.conf, or LimitNOFILE= in the service unit",
    }
}

/// The kernel's release.
pub fn release() -> String {
    value("/proc/sys/kernel/osrelease").unwrap_or_default()
}

/// Whether this is Linux `major`.`minor` or a later one.
pub fn is_at_least(major: u32, minor: u32) -> bool {
    version() >= [major, minor, 0]
}

pub(super) fn version() -> [u32; 3] {
    parse_version(&release())
}

fn parse_version(release: &str) -> [u32; 3] {
    let mut words = release.split(['.', '-', '+']);
    [(); 3].map(|()| words.next().and_then(|it| it.parse().ok()).unwrap_or(0))
}

fn has_user_namespaces() -> bool {
    let is = |path: &str, what: &str| value(path).is_some_and(|found| found == what);
    probe::can_create_user_namespace()
        && !is("/proc/sys/kernel/unprivileged_userns_clone", "0")
        && !is(
            "/proc/sys/kernel/apparmor_restrict_unprivileged_userns",
            "1",
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_read() {
        assert_eq!(parse_version("6.12.121+deb12-cloud-amd64"), [6, 12, 121]);
        assert_eq!(parse_version("7.2-rc1"), [7, 2, 0]);
        assert_eq!(parse_version(""), [0, 0, 0]);
    }

    #[test]
    fn what_the_tests_need_is_here() {
        let all = all();
        assert_eq!(all[0].state, Presence::Here, "{all:?}");
        assert!(all.iter().all(|one| !one.found.is_empty()));
    }
}
