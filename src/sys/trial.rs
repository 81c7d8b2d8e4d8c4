//! For tests: system calls of this very process, with addresses as numbers.

use std::arch::asm;

use super::{mem, process};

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
