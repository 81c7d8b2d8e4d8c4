//! Numbers of the kernel's interface that other rooms put into requests, as the 64-bit words that they are there.

/// Bytes of a page.
pub const PAGE: u64 = 4096;
/// The instruction `syscall`.
pub const SYSCALL: [u8; 2] = [0x0f, 0x05];
/// What a function may use below its stack pointer.
pub const RED_ZONE: u64 = 128;
/// The current directory, as a descriptor.
pub const AT_FDCWD: i32 = libc::AT_FDCWD;

macro_rules! words {
    ($($(#[$meta:meta])* $name:ident = $value:expr;)*) => { $($(#[$meta])* pub const $name: u64 = $value as u64;)* };
}

macro_rules! private_words {
    ($($name:ident = $value:expr;)*) => { $(pub(crate) const $name: u64 = $value as u64;)* };
}

private_words! {
    SYS_FUTEX_WAITV = libc::SYS_futex_waitv;
    SYS_UNLINK = libc::SYS_unlink;
    SYS_MSYNC = libc::SYS_msync;
    SYS_MBIND = libc::SYS_mbind;
    SYS_GETRANDOM = libc::SYS_getrandom;
    SYS_GETTIMEOFDAY = libc::SYS_gettimeofday;
    SYS_TIME = libc::SYS_time;
    SYS_GET_MEMPOLICY = libc::SYS_get_mempolicy;
    SYS_SET_MEMPOLICY = libc::SYS_set_mempolicy;
    SYS_CLOCK_GETRES = libc::SYS_clock_getres;
    SYS_GET_ROBUST_LIST = libc::SYS_get_robust_list;
    SYS_MOVE_PAGES = libc::SYS_move_pages;
    SYS_SHMAT = libc::SYS_shmat;
    SYS_SHMDT = libc::SYS_shmdt;
    SYS_SHMCTL = libc::SYS_shmctl;
    SYS_FUTEX_WAKE = 454;
    SYS_FUTEX_WAIT = 455;
    SYS_FUTEX_REQUEUE = 456;
    SYS_FACCESSAT2 = libc::SYS_faccessat2;
    SYS_GETCWD = libc::SYS_getcwd;
    SYS_FSTATFS = libc::SYS_fstatfs;
    SYS_GETDENTS64 = libc::SYS_getdents64;
    SYS_NAME_TO_HANDLE_AT = libc::SYS_name_to_handle_at;
    AT_EACCESS = libc::AT_EACCESS;
    AT_NO_AUTOMOUNT = libc::AT_NO_AUTOMOUNT;
    O_PATH = libc::O_PATH;
    POSIX_FADV_SEQUENTIAL = libc::POSIX_FADV_SEQUENTIAL;
    MAP_POPULATE = libc::MAP_POPULATE;
}

/// The offset of `si_addr` in `siginfo_t`.
pub(crate) const SI_ADDR: usize = 16;

words! {
    SYS_READ = libc::SYS_read;
    SYS_WRITE = libc::SYS_write;
    SYS_OPEN = libc::SYS_open;
    SYS_CLOSE = libc::SYS_close;
    SYS_LSEEK = libc::SYS_lseek;
    SYS_DUP = libc::SYS_dup;
    SYS_DUP2 = libc::SYS_dup2;
    SYS_SENDFILE = libc::SYS_sendfile;
    SYS_SPLICE = libc::SYS_splice;
    SYS_TEE = libc::SYS_tee;
    SYS_VMSPLICE = libc::SYS_vmsplice;
    SYS_COPY_FILE_RANGE = libc::SYS_copy_file_range;
    SYS_READLINK = libc::SYS_readlink;
    SYS_READLINKAT = libc::SYS_readlinkat;
    SYS_FACCESSAT = libc::SYS_faccessat;
    SYS_FSTAT = libc::SYS_fstat;
    SYS_POLL = libc::SYS_poll;
    SYS_FUTEX = libc::SYS_futex;
    SYS_MEMBARRIER = libc::SYS_membarrier;
    SYS_MMAP = libc::SYS_mmap;
    SYS_MPROTECT = libc::SYS_mprotect;
    SYS_MUNMAP = libc::SYS_munmap;
    SYS_PRLIMIT64 = libc::SYS_prlimit64;
    SYS_MLOCK = libc::SYS_mlock;
    SYS_MLOCK2 = libc::SYS_mlock2;
    SYS_MUNLOCK = libc::SYS_munlock;
    SYS_MREMAP = libc::SYS_mremap;
    SYS_MINCORE = libc::SYS_mincore;
    SYS_MADVISE = libc::SYS_madvise;
    PR_SET_MDWE = 65;
    PR_GET_MDWE = 66;
    PR_SET_NAME = libc::PR_SET_NAME;
    PR_MDWE_REFUSE_EXEC_GAIN = 1;
    SYS_MSEAL = 462;
    SYS_PKEY_MPROTECT = libc::SYS_pkey_mprotect;
    SYS_PKEY_ALLOC = libc::SYS_pkey_alloc;
    SYS_PKEY_FREE = libc::SYS_pkey_free;
    SYS_BRK = libc::SYS_brk;
    SYS_RT_SIGACTION = libc::SYS_rt_sigaction;
    SYS_RT_SIGPROCMASK = libc::SYS_rt_sigprocmask;
    SYS_RT_SIGRETURN = libc::SYS_rt_sigreturn;
    SYS_RT_SIGPENDING = libc::SYS_rt_sigpending;
    SYS_RT_SIGSUSPEND = libc::SYS_rt_sigsuspend;
    SYS_RT_TGSIGQUEUEINFO = libc::SYS_rt_tgsigqueueinfo;
    SYS_SELECT = libc::SYS_select;
    SYS_PSELECT6 = libc::SYS_pselect6;
    SYS_PPOLL = libc::SYS_ppoll;
    SYS_EPOLL_WAIT = libc::SYS_epoll_wait;
    SYS_EPOLL_PWAIT = libc::SYS_epoll_pwait;
    SYS_EPOLL_PWAIT2 = libc::SYS_epoll_pwait2;
    SYS_RT_SIGTIMEDWAIT = libc::SYS_rt_sigtimedwait;
    SYS_SEMTIMEDOP = libc::SYS_semtimedop;
    SYS_SEMOP = libc::SYS_semop;
    SYS_SEMCTL = libc::SYS_semctl;
    SYS_MSGSND = libc::SYS_msgsnd;
    SYS_MSGRCV = libc::SYS_msgrcv;
    SYS_MSGCTL = libc::SYS_msgctl;
    SYS_SCHED_YIELD = libc::SYS_sched_yield;
    SYS_NANOSLEEP = libc::SYS_nanosleep;
    SYS_CLOCK_NANOSLEEP = libc::SYS_clock_nanosleep;
    SYS_RESTART_SYSCALL = libc::SYS_restart_syscall;
    SYS_GETITIMER = libc::SYS_getitimer;
    SYS_SETITIMER = libc::SYS_setitimer;
    SYS_TIMER_CREATE = libc::SYS_timer_create;
    SYS_TIMER_SETTIME = libc::SYS_timer_settime;
    SYS_TIMER_GETTIME = libc::SYS_timer_gettime;
    SYS_TIMER_GETOVERRUN = libc::SYS_timer_getoverrun;
    SYS_TIMER_DELETE = libc::SYS_timer_delete;
    SYS_GETPID = libc::SYS_getpid;
    SYS_GETUID = libc::SYS_getuid;
    SYS_GETGID = libc::SYS_getgid;
    SYS_GETEUID = libc::SYS_geteuid;
    SYS_GETEGID = libc::SYS_getegid;
    SYS_PIPE = libc::SYS_pipe;
    SYS_PIPE2 = libc::SYS_pipe2;
    SYS_SOCKET = libc::SYS_socket;
    SYS_CONNECT = libc::SYS_connect;
    SYS_SOCKETPAIR = libc::SYS_socketpair;
    SYS_SENDTO = libc::SYS_sendto;
    SYS_SETSOCKOPT = libc::SYS_setsockopt;
    SYS_GETSOCKOPT = libc::SYS_getsockopt;
    SYS_READV = libc::SYS_readv;
    SYS_PREAD64 = libc::SYS_pread64;
    SYS_PREADV = libc::SYS_preadv;
    SYS_PREADV2 = libc::SYS_preadv2;
    SYS_WRITEV = libc::SYS_writev;
    SYS_PWRITE64 = libc::SYS_pwrite64;
    SYS_PWRITEV = libc::SYS_pwritev;
    SYS_PWRITEV2 = libc::SYS_pwritev2;
    SYS_FALLOCATE = libc::SYS_fallocate;
    SYS_FTRUNCATE = libc::SYS_ftruncate;
    SYS_TRUNCATE = libc::SYS_truncate;
    SYS_FSYNC = libc::SYS_fsync;
    SYS_FDATASYNC = libc::SYS_fdatasync;
    SYS_FADVISE64 = libc::SYS_fadvise64;
    SYS_FLOCK = libc::SYS_flock;
    SYS_FCHMOD = libc::SYS_fchmod;
    SYS_FCHOWN = libc::SYS_fchown;
    SYS_STAT = libc::SYS_stat;
    SYS_LSTAT = libc::SYS_lstat;
    SYS_NEWFSTATAT = libc::SYS_newfstatat;
    SYS_STATX = libc::SYS_statx;
    SYS_CREAT = libc::SYS_creat;
    SYS_IOCTL = libc::SYS_ioctl;
    SYS_EPOLL_CTL = libc::SYS_epoll_ctl;
    SYS_RECVFROM = libc::SYS_recvfrom;
    SYS_RECVMSG = libc::SYS_recvmsg;
    SYS_RECVMMSG = libc::SYS_recvmmsg;
    SYS_SENDMSG = libc::SYS_sendmsg;
    SYS_SENDMMSG = libc::SYS_sendmmsg;
    SYS_ACCESS = libc::SYS_access;
    SYS_ACCEPT = libc::SYS_accept;
    SYS_ACCEPT4 = libc::SYS_accept4;
    SYS_CLONE = libc::SYS_clone;
    SYS_RSEQ = libc::SYS_rseq;
    SYS_TGKILL = libc::SYS_tgkill;
    SYS_TKILL = libc::SYS_tkill;
    SYS_RT_SIGQUEUEINFO = libc::SYS_rt_sigqueueinfo;
    SYS_CLONE3 = libc::SYS_clone3;
    SYS_FORK = libc::SYS_fork;
    SYS_VFORK = libc::SYS_vfork;
    SYS_EXECVE = libc::SYS_execve;
    SYS_EXECVEAT = libc::SYS_execveat;
    SYS_EXIT = libc::SYS_exit;
    SYS_EXIT_GROUP = libc::SYS_exit_group;
    SYS_KILL = libc::SYS_kill;
    SYS_PRCTL = libc::SYS_prctl;
    SYS_ARCH_PRCTL = libc::SYS_arch_prctl;
    SYS_PERSONALITY = libc::SYS_personality;
    SYS_MODIFY_LDT = libc::SYS_modify_ldt;
    SYS_GETPRIORITY = libc::SYS_getpriority;
    SYS_GETCPU = libc::SYS_getcpu;
    SYS_SCHED_GETAFFINITY = libc::SYS_sched_getaffinity;
    SYS_SCHED_GETSCHEDULER = libc::SYS_sched_getscheduler;
    SYS_SCHED_SETATTR = libc::SYS_sched_setattr;
    SYS_GETRLIMIT = libc::SYS_getrlimit;
    SYS_GETXATTR = libc::SYS_getxattr;
    SYS_PROCESS_VM_READV = libc::SYS_process_vm_readv;
    SYS_PROCESS_VM_WRITEV = libc::SYS_process_vm_writev;
    SYS_SETRLIMIT = libc::SYS_setrlimit;
    SYS_GETRUSAGE = libc::SYS_getrusage;
    SYS_SETSID = libc::SYS_setsid;
    SYS_TIMES = libc::SYS_times;
    SYS_GETTID = libc::SYS_gettid;
    SYS_SIGALTSTACK = libc::SYS_sigaltstack;
    SYS_SET_TID_ADDRESS = libc::SYS_set_tid_address;
    SYS_SET_ROBUST_LIST = libc::SYS_set_robust_list;
    SYS_OPENAT = libc::SYS_openat;
    SYS_OPENAT2 = libc::SYS_openat2;
    SYS_DUP3 = libc::SYS_dup3;
    SYS_CLOSE_RANGE = libc::SYS_close_range;
    SYS_FCNTL = libc::SYS_fcntl;
    SYS_CLOCK_GETTIME = libc::SYS_clock_gettime;
    SYS_WAIT4 = libc::SYS_wait4;
    SYS_WAITID = libc::SYS_waitid;

    SIG_SETMASK = libc::SIG_SETMASK;
    AF_INET = libc::AF_INET;
    AF_UNIX = libc::AF_UNIX;
    SOCK_STREAM = libc::SOCK_STREAM;
    SOCK_CLOEXEC = libc::SOCK_CLOEXEC;
    WALL = libc::__WALL;
    IPPROTO_TCP = libc::IPPROTO_TCP;
    SOL_SOCKET = libc::SOL_SOCKET;
    SO_RCVTIMEO = libc::SO_RCVTIMEO;
    SO_TYPE = libc::SO_TYPE;
    SO_SNDTIMEO = libc::SO_SNDTIMEO;
    TCP_NODELAY = libc::TCP_NODELAY;
    MSG_NOSIGNAL = libc::MSG_NOSIGNAL;
    MSG_DONTWAIT = libc::MSG_DONTWAIT;
    TCGETS = libc::TCGETS;
    F_SETFD = libc::F_SETFD;
    FD_CLOEXEC = libc::FD_CLOEXEC;
    FIONREAD = libc::FIONREAD;
    SIOCOUTQ = libc::TIOCOUTQ;
    MSG_CMSG_CLOEXEC = libc::MSG_CMSG_CLOEXEC;
    O_RDWR = libc::O_RDWR;
    O_ASYNC = libc::O_ASYNC;
    O_DIRECT = libc::O_DIRECT;
    O_DIRECTORY = libc::O_DIRECTORY;
    O_NOFOLLOW = libc::O_NOFOLLOW;
    O_CREAT = libc::O_CREAT;
    O_TRUNC = libc::O_TRUNC;
    O_ACCMODE = libc::O_ACCMODE;
    O_TMPFILE = libc::O_TMPFILE & !libc::O_DIRECTORY;
    AT_SYMLINK_NOFOLLOW = libc::AT_SYMLINK_NOFOLLOW;
    O_APPEND = libc::O_APPEND;
    O_CLOEXEC = libc::O_CLOEXEC;
    O_NOCTTY = libc::O_NOCTTY;
    /// As programs give it on this architecture: the C library has none.
    O_LARGEFILE = 0o100_000;
    AT_EMPTY_PATH = libc::AT_EMPTY_PATH;
    F_GETFD = libc::F_GETFD;
    F_SETPIPE_SZ = libc::F_SETPIPE_SZ;
    F_GETFL = libc::F_GETFL;
    F_SETFL = libc::F_SETFL;
    F_DUPFD_CLOEXEC = libc::F_DUPFD_CLOEXEC;
    O_NONBLOCK = libc::O_NONBLOCK;
    SEEK_SET = libc::SEEK_SET;
    SEEK_CUR = libc::SEEK_CUR;
    PROT_NONE = libc::PROT_NONE;
    PROT_READ = libc::PROT_READ;
    PROT_WRITE = libc::PROT_WRITE;
    PROT_EXEC = libc::PROT_EXEC;
    MAP_SHARED = libc::MAP_SHARED;
    MAP_PRIVATE = libc::MAP_PRIVATE;
    MAP_FIXED = libc::MAP_FIXED;
    MAP_TYPE = libc::MAP_TYPE;
    /// Instead of `MAP_PRIVATE` (Linux 6.11).
    MAP_DROPPABLE = 0x08;
    MREMAP_MAYMOVE = libc::MREMAP_MAYMOVE;
    MREMAP_FIXED = libc::MREMAP_FIXED;
    MAP_FIXED_NOREPLACE = libc::MAP_FIXED_NOREPLACE;
    MAP_ANONYMOUS = libc::MAP_ANONYMOUS;
    MAP_GROWSDOWN = libc::MAP_GROWSDOWN;
    MAP_HUGETLB = libc::MAP_HUGETLB;
    MAP_NORESERVE = libc::MAP_NORESERVE;
    MAP_32BIT = libc::MAP_32BIT;
    MADV_DONTNEED = libc::MADV_DONTNEED;
    MADV_DONTFORK = libc::MADV_DONTFORK;
    MADV_HUGEPAGE = libc::MADV_HUGEPAGE;
    MADV_POPULATE_WRITE = 23;
    MADV_DONTNEED_LOCKED = 24;
    MADV_REMOVE = libc::MADV_REMOVE;
    /// Linux 6.13.
    MADV_GUARD_INSTALL = 102;
    MADV_GUARD_REMOVE = 103;
    SA_SIGINFO = libc::SA_SIGINFO;
    SA_RESTART = libc::SA_RESTART;
    SA_NODEFER = libc::SA_NODEFER;
    SA_RESETHAND = libc::SA_RESETHAND;
    SA_ONSTACK = libc::SA_ONSTACK;
    SA_NOCLDSTOP = libc::SA_NOCLDSTOP;
    SA_NOCLDWAIT = libc::SA_NOCLDWAIT;
    SA_RESTORER = 0x0400_0000;
    ARCH_SET_GS = 0x1001;
    ARCH_SET_FS = 0x1002;
    PR_GET_TID_ADDRESS = 40;
    RLIMIT_STACK = libc::RLIMIT_STACK;
    RLIMIT_CORE = libc::RLIMIT_CORE;
    RLIMIT_NOFILE = libc::RLIMIT_NOFILE;
}

pub const EINTR: i32 = libc::EINTR;
pub const ENOENT: i32 = libc::ENOENT;
pub const ENOSYS: i32 = libc::ENOSYS;
pub const EINVAL: i32 = libc::EINVAL;
pub const EIDRM: i32 = libc::EIDRM;
pub const EACCES: i32 = libc::EACCES;
pub const EFAULT: i32 = libc::EFAULT;
pub const EBADF: i32 = libc::EBADF;
pub const ENOMEM: i32 = libc::ENOMEM;
pub const ENOSPC: i32 = libc::ENOSPC;
pub const EAGAIN: i32 = libc::EAGAIN;
pub const EBUSY: i32 = libc::EBUSY;
pub const EMFILE: i32 = libc::EMFILE;
pub const ESRCH: i32 = libc::ESRCH;
pub const ENODATA: i32 = libc::ENODATA;
pub const ETIMEDOUT: i32 = libc::ETIMEDOUT;
pub const ECONNREFUSED: i32 = libc::ECONNREFUSED;
pub const ECONNABORTED: i32 = libc::ECONNABORTED;
pub const EHOSTDOWN: i32 = libc::EHOSTDOWN;
pub const EADDRINUSE: i32 = libc::EADDRINUSE;
pub const ENXIO: i32 = libc::ENXIO;
pub const EPERM: i32 = libc::EPERM;
pub const EXDEV: i32 = libc::EXDEV;
pub const EOPNOTSUPP: i32 = libc::EOPNOTSUPP;
pub(crate) const ENOTDIR: i32 = libc::ENOTDIR;
pub(crate) const ENOTTY: i32 = libc::ENOTTY;

/// The `fcntl` commands that take a lock or lease.
pub(crate) const LOCK_COMMANDS: [i32; 5] = [
    libc::F_SETLK,
    libc::F_SETLKW,
    libc::F_OFD_SETLK,
    libc::F_OFD_SETLKW,
    libc::F_SETLEASE,
];

/// Kernel-internal results that an interrupted call shows to a tracer.
pub const ERESTARTSYS: i64 = 512;
pub const ERESTARTNOINTR: i64 = 513;
pub const ERESTARTNOHAND: i64 = 514;
pub const ERESTART_RESTARTBLOCK: i64 = 516;

/// Default actions (signal(7)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultAction {
    Terminate,
    Core,
    Ignore,
    Stop,
    Continue,
}

/// What signal `signo` does when its action is SIG_DFL.
pub fn default_action(signo: i32) -> DefaultAction {
    match signo {
        libc::SIGCHLD | libc::SIGURG | libc::SIGWINCH => DefaultAction::Ignore,
        libc::SIGCONT => DefaultAction::Continue,
        libc::SIGSTOP | libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => DefaultAction::Stop,
        libc::SIGQUIT
        | libc::SIGILL
        | libc::SIGABRT
        | libc::SIGFPE
        | libc::SIGSEGV
        | libc::SIGBUS
        | libc::SIGSYS
        | libc::SIGTRAP
        | libc::SIGXCPU
        | libc::SIGXFSZ => DefaultAction::Core,
        _ => DefaultAction::Terminate,
    }
}

pub const SIGKILL: i32 = libc::SIGKILL;
pub const SIGSTOP: i32 = libc::SIGSTOP;
pub const SIGILL: i32 = libc::SIGILL;
pub const SIGTRAP: i32 = libc::SIGTRAP;
pub const SIGSEGV: i32 = libc::SIGSEGV;
/// `si_code` of a SIGSEGV where nothing is mapped.
pub const SEGV_MAPERR: i32 = 1;
pub const SIGBUS: i32 = libc::SIGBUS;
/// `si_code` of a SIGBUS where memory is broken, or has been marked as such ([`poison`](super::missing)).
pub const BUS_MCEERR_AR: i32 = 4;
pub const SIGCHLD: i32 = libc::SIGCHLD;
pub const SIGALRM: i32 = libc::SIGALRM;
pub const SIGVTALRM: i32 = libc::SIGVTALRM;
pub const SIGPROF: i32 = libc::SIGPROF;
pub const SIGIO: i32 = libc::SIGIO;

/// The bit of `signo` in a signal mask.
pub const fn bit(signo: i32) -> u64 {
    1 << (signo - 1)
}

/// The signals that a mask can hold back.
pub const BLOCKABLE: u64 = !(bit(SIGKILL) | bit(SIGSTOP));
/// The offset of `si_code` in `siginfo_t`.
pub const SI_CODE: usize = 8;

pub const SIG_DFL: u64 = 0;
pub const SIG_IGN: u64 = 1;

/// Common syscalls that return a new descriptor, other than the `open` and `dup` families.
pub const RETURN_FD: [u64; 16] = [
    libc::SYS_socket as u64,
    libc::SYS_accept as u64,
    libc::SYS_accept4 as u64,
    libc::SYS_epoll_create as u64,
    libc::SYS_epoll_create1 as u64,
    libc::SYS_eventfd as u64,
    libc::SYS_eventfd2 as u64,
    libc::SYS_signalfd as u64,
    libc::SYS_signalfd4 as u64,
    libc::SYS_timerfd_create as u64,
    libc::SYS_inotify_init as u64,
    libc::SYS_inotify_init1 as u64,
    libc::SYS_memfd_create as u64,
    libc::SYS_mq_open as u64,
    libc::SYS_pidfd_open as u64,
    libc::SYS_pidfd_getfd as u64,
];

pub(crate) const SYS_KEYCTL: u64 = libc::SYS_keyctl as u64;
