//! For tests: system calls of this very process, with addresses as numbers.

use std::arch::asm;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::process::{Child, Stdio};

use super::ids::Pid;
use super::seccomp::{self, Listener, Notification, Rule, Verdict};
use super::{abi, mem, process, procfs, spawn, tracked};

/// Makes a system call; the kernel's raw result.
pub fn call(nr: u64, args: [u64; 6]) -> i64 {
    let value: i64;
    // SAFETY: the instruction clobbers nothing but what is declared; tests pass addresses of memory that they own and do not
    // touch during the call, or that no one has.
    unsafe {
        asm!(
            "syscall",
            inlateout("rax") nr as i64 => value,
            in("rdi") args[0],
            in("rsi") args[1],
            in("rdx") args[2],
            in("r10") args[3],
            in("r8") args[4],
            in("r9") args[5],
            lateout("rcx") _,
            lateout("r11") _,
            options(nostack),
        );
    }
    value
}

/// Maps `len` bytes of fresh memory with protection `prot` for good; its address.
pub fn map(len: u64, prot: u64) -> u64 {
    const MMAP: u64 = 9;
    const PRIVATE_ANONYMOUS: u64 = 0x22;
    let addr = call(MMAP, [0, len, prot, PRIVATE_ANONYMOUS, u64::MAX, 0]);
    assert!(addr > 0, "mmap: {addr}");
    addr as u64
}

/// Forks a child, which ends with its test at the latest. What is looked up once is looked up before: another test's thread may be at it just now,
/// and would never end that in the child.
pub fn child(work: impl FnOnce() -> i32) -> i32 {
    let mut own = [0];
    mem::write_all(process::pid(), own.as_mut_ptr() as u64, &[1]).unwrap();
    process::fork(|| {
        process::set_parent_death_signal(libc::SIGKILL).unwrap();
        work()
    })
    .unwrap()
}

/// Takes over a descriptor that a call gave.
pub fn own(fd: i32) -> std::os::fd::OwnedFd {
    use std::os::fd::FromRawFd;
    // SAFETY: the caller has it from a call of its own, and no one else owns it.
    unsafe { std::os::fd::OwnedFd::from_raw_fd(fd) }
}

/// From here on, the calling test has a table of descriptors of its own: what another test starts meanwhile holds none of them open.
pub fn own_files() {
    let result = call(
        libc::SYS_unshare as u64,
        [libc::CLONE_FILES as u64, 0, 0, 0, 0, 0],
    );
    assert_eq!(result, 0, "unshare");
}

/// Opens `/dev/userfaultfd`, or reports the test as skipped. Root must be able to open it.
pub fn userfaultfd() -> Option<super::missing::Device> {
    let device = super::missing::Device::open();
    if device.is_none() {
        assert!(!super::namespace::is_root(), "there is no /dev/userfaultfd");
        let thread = std::thread::current();
        let line = format!(
            "SKIPPED {}: needs root\n",
            thread.name().unwrap_or_default()
        );
        // `eprintln!` is captured, and hidden if the test passes.
        std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes()).unwrap();
    }
    device
}

/// Idle processes that share their standard input with their parent.
pub(crate) struct Crowd(Child);

impl Crowd {
    pub(crate) const SIZE: usize = 50;

    pub(crate) fn start() -> Crowd {
        let code = "for (1..shift) { fork or <STDIN>, exit } syswrite STDOUT, 1; 1 while wait > 0";
        let mut perl = spawn::fresh("perl");
        perl.args(["-e", code, &Crowd::SIZE.to_string()]);
        let perl = perl.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = perl.spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        Crowd(child)
    }

    pub(crate) fn parent(&self) -> Pid {
        Pid(self.0.id() as i32)
    }

    pub(crate) fn member(&self) -> Pid {
        Pid(procfs::children(self.parent().0).unwrap()[0])
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        // Another test's child may have inherited the pipe, so its end of file could be late.
        for pid in
            Vec::from_iter(super::ancestry::subtrees(vec![self.parent().0], |_| true).skip(1))
        {
            let _ = process::kill(pid, libc::SIGKILL);
        }
        let _ = self.0.wait();
    }
}

/// The read(2) calls of this thread during `work`.
pub(crate) fn count_reads(work: impl FnOnce()) -> usize {
    let count = || -> usize {
        let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let count = text.lines().find_map(|it| it.strip_prefix("syscr: "));
        count.unwrap().parse().unwrap()
    };
    let before = count();
    work();
    count() - before
}

/// A child that waits in a notified getpid(2). It exits with 0 if that returns `expected`, by default the real pid.
pub(crate) fn notified_getpid(expected: Option<i32>) -> (i32, Listener, Notification) {
    let rule = Rule {
        nr: abi::SYS_GETPID,
        tests: Vec::new(),
        verdict: Verdict::Notify,
    };
    let filter = seccomp::program(&[rule], Verdict::Allow, Verdict::Allow);
    let pid = child(|| {
        let own = process::pid();
        process::set_no_new_privs().unwrap();
        let listener = seccomp::install(&filter).unwrap();
        // The parent reads the listener's fd from the arguments.
        let fd = listener.as_raw_fd() as u64;
        let result = call(abi::SYS_GETPID, [fd, 0, 0, 0, 0, 0]);
        i32::from(result != i64::from(expected.unwrap_or(own)))
    });
    let fd = loop {
        match tracked::waiting_call(pid).unwrap() {
            Some((abi::SYS_GETPID, [fd, ..])) => break fd,
            _ => std::thread::yield_now(),
        }
    };
    let listener = Listener::from(tracked::copy_of_descriptor(pid, fd as i32).unwrap());
    let call = listener.recv().unwrap().unwrap();
    (pid, listener, call)
}
