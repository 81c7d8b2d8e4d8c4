//! Tests whether the syscalls that migration needs are permitted. A container or a service manager
//! may deny them with a seccomp filter, whatever the kernel's version.
//!
//! Each probe has arguments that make it do nothing. Syscalls that every program needs are omitted.

use std::sync::OnceLock;

use libc::{EBADF, EFAULT, EINVAL, ESRCH};

use super::errno::check;
use super::status::Status;
use super::{launch, limits, namespace, process, ptrace, seccomp};

/// A name, a syscall, and its first arguments.
type Probe = (&'static str, i64, [i64; 2]);

const PR_SET_MM_MAP_SIZE: i64 = 15;

#[rustfmt::skip]
const REQUIRED: [Probe; 18] = [
    ("ptrace", libc::SYS_ptrace, [libc::PTRACE_SEIZE as i64, 0]),
    ("seccomp", libc::SYS_seccomp, [libc::SECCOMP_SET_MODE_FILTER as i64, 0]),
    ("pidfd_open", libc::SYS_pidfd_open, [0, 0]),
    ("pidfd_getfd", libc::SYS_pidfd_getfd, [-1, 0]),
    ("process_vm_readv", libc::SYS_process_vm_readv, [0, 0]),
    ("process_vm_writev", libc::SYS_process_vm_writev, [0, 0]),
    ("prctl(PR_SET_MM_MAP)", libc::SYS_prctl, [libc::PR_SET_MM as i64, PR_SET_MM_MAP_SIZE]),
    ("memfd_create", libc::SYS_memfd_create, [0, -1]),
    ("close_range", libc::SYS_close_range, [1, 0]),
    ("execveat", libc::SYS_execveat, [-1, 0]),
    ("mremap", libc::SYS_mremap, [1, 0]),
    ("capset", libc::SYS_capset, [0, 0]),
    ("get_robust_list", libc::SYS_get_robust_list, [0, 0]),
    ("sched_getattr", libc::SYS_sched_getattr, [0, 0]),
    ("sched_getaffinity", libc::SYS_sched_getaffinity, [0, 0]),
    ("signalfd4", libc::SYS_signalfd4, [-1, 0]),
    ("rt_sigqueueinfo", libc::SYS_rt_sigqueueinfo, [0, 0]),
    ("rt_tgsigqueueinfo", libc::SYS_rt_tgsigqueueinfo, [0, 0]),
];

/// The names of the required syscalls that this process cannot use.
pub fn missing() -> &'static [&'static str] {
    static MISSING: OnceLock<Vec<&str>> = OnceLock::new();
    MISSING.get_or_init(|| {
        if passes(&|| REQUIRED.iter().all(is_permitted)) {
            return Vec::new();
        }
        let denied = REQUIRED
            .iter()
            .filter(|probe| !passes(&|| is_permitted(probe)));
        denied.map(|probe| probe.0).collect()
    })
}

/// Why no process can migrate from or to this node, which the message calls `node`.
pub fn obstacle(node: &str) -> Option<String> {
    let names = missing().join(", ");
    (!names.is_empty()).then(|| format!("{node} does not permit {names}: run \"mos check\" there"))
}

fn is_permitted(&(_, nr, [first, second]): &Probe) -> bool {
    // SAFETY: the probes pass no valid address, fd or length, so they change nothing.
    let result = check(unsafe { libc::syscall(nr, first, second, 0i64, 0i64, 0i64, 0i64) });
    // These errors show that the kernel has examined the arguments.
    let errno = result.err().and_then(|error| error.raw_os_error());
    matches!(errno, None | Some(EBADF | EFAULT | EINVAL | ESRCH))
}

pub fn can_create_userfaultfd() -> bool {
    is_permitted(&("userfaultfd", libc::SYS_userfaultfd, [-1, 0]))
}

/// False if a filter of this process already has a seccomp listener other than a warden's.
pub(super) fn can_have_listener() -> bool {
    let program = seccomp::program(&[], seccomp::Verdict::Allow, seccomp::Verdict::Allow);
    passes_in_child(&|| {
        let installed = process::set_no_new_privs().and_then(|()| seccomp::install(&program));
        !installed.is_err_and(|error| error.raw_os_error() == Some(libc::EBUSY))
            || launch::interface_open("mosrun", 1, 1).is_ok()
    })
}

pub fn can_create_user_namespace() -> bool {
    passes_in_child(&|| namespace::unshare(namespace::NEW_USER).is_ok())
}

/// Whether the caller can create a PID namespace with its own `/proc`, and choose PIDs there.
pub(crate) fn can_create_pid_namespace() -> bool {
    passes_in_child(&|| {
        (namespace::is_root() || namespace::unshare_user().is_ok())
            && namespace::unshare(namespace::NEW_PID).is_ok()
            && passes_in_child(&|| {
                namespace::mount_own_proc()
                    .and_then(|()| process::number_next(2))
                    .is_ok()
            })
    })
}

/// Runs a test of syscalls. If a seccomp filter could kill the caller for them, a child runs it.
pub fn passes(test: &dyn Fn() -> bool) -> bool {
    // SAFETY: this operation takes no arguments.
    match unsafe { libc::prctl(libc::PR_GET_SECCOMP) } {
        0 => test(),
        _ => passes_in_child(test),
    }
}

/// A test that cannot be run passes: a lack of processes says nothing about the syscalls.
fn passes_in_child(test: &dyn Fn() -> bool) -> bool {
    let child = process::fork(|| {
        // SIGSYS would dump core.
        let _ = limits::set_own(limits::RLIMIT_CORE, (0, 0));
        i32::from(!test())
    });
    let status = child.and_then(ptrace::wait_for);
    !matches!(
        status,
        Ok(Status::Exited(1) | Status::Signaled(libc::SIGSYS, _))
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_kernel_answers_each_probe_as_expected() {
        assert_eq!(super::obstacle("this node"), None);
    }
}
