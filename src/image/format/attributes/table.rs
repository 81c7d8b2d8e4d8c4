//! The table of attributes.

/// Where an attribute is in force while its process is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InForce {
    /// Where the process runs, and at home.
    Travels,
    /// At home, where all is done that it is about.
    Home,
    /// A process that has it does not leave home; why, in words.
    Stays(&'static str),
}

/// One attribute, or some that are alike.
#[derive(Clone, Copy, Debug)]
pub struct Attribute {
    pub name: &'static str,
    /// Calls, or options of one, that set it.
    pub by: &'static str,
    pub place: InForce,
    pub notes: &'static str,
}

pub const DISPATCH: &str = "it uses syscall user dispatch";
pub const TRAPS: &str = "it is single-stepping (trap flag)";
pub const BREAKPOINTS: &str = "it has hardware breakpoints";
pub const PORTS: &str = "it has access to I/O ports";
pub const SEGMENTS: &str = "it has custom segment descriptors";
pub const FILTER: &str = "it has its own seccomp filter";
pub const SHADOW_STACK: &str = "it has a shadow stack";
pub const TAGS: &str = "it uses tagged addresses";
pub const REAL_TIME: &str = "it uses real-time scheduling";
pub const CORES: &str = "it uses core scheduling";
pub const CPU_TIMER: &str = "it has a CPU-time timer";
pub const NETWORK: &str = "it is in another network namespace";
pub const PIDS: &str = "it is in another pid namespace";
pub const CLOCKS: &str = "it is in another time namespace";

const fn travels(name: &'static str, by: &'static str) -> Attribute {
    row(name, by, InForce::Travels)
}

const fn home(name: &'static str, by: &'static str) -> Attribute {
    row(name, by, InForce::Home)
}

const fn stays(name: &'static str, by: &'static str, why: &'static str) -> Attribute {
    row(name, by, InForce::Stays(why))
}

const fn row(name: &'static str, by: &'static str, place: InForce) -> Attribute {
    Attribute {
        name,
        by,
        place,
        notes: "",
    }
}

impl Attribute {
    const fn note(mut self, notes: &'static str) -> Attribute {
        self.notes = notes;
        self
    }
}

#[rustfmt::skip]
pub const ROWS: &[Attribute] = &[
    travels("registers", "").note("including rounding mode, exception flags and protection key rights"),
    travels("signal actions and masks", "rt_sigaction, rt_sigprocmask"),
    travels("alternate signal stack", "sigaltstack"),
    travels("restartable sequences", "rseq"),
    travels("robust futexes, clear_child_tid", "set_robust_list, set_tid_address"),
    travels("memory barriers", "membarrier"),
    travels("nice value, policy", "setpriority, sched_setscheduler").note("not below the nice value of the remote node's mosd"),
    travels("time slice, utilization clamps", "sched_setattr").note("as set when the process left home"),
    travels("timer slack", "PR_SET_TIMERSLACK"),
    travels("RDTSC faulting", "PR_SET_TSC"),
    travels("CPUID faulting", "ARCH_SET_CPUID").note("only to nodes that support it"),
    travels("speculation control", "PR_SET_SPECULATION_CTRL").note("where the node's CPU needs it"),
    travels("machine check policy", "PR_MCE_KILL"),
    travels("transparent huge pages disabled", "PR_SET_THP_DISABLE"),
    travels("same-page merging (KSM)", "PR_SET_MEMORY_MERGE"),
    travels("personality", "personality"),
    travels("memory-deny-write-execute", "PR_SET_MDWE").note("threads are then created at home"),
    travels("AMX permission", "ARCH_REQ_XCOMP_PERM").note("only to nodes that support it"),
    travels("memory limits", "setrlimit").note("address space, data, stack"),
    travels("CPU time limit", "setrlimit").note("remote CPU time counts while the process is remote"),
    home("other limits", "setrlimit"),
    home("users, groups, capabilities", "setuid, capset, PR_SET_NO_NEW_PRIVS").note("a guest has no privileges on the remote node"),
    home("Landlock rules, keyrings", "landlock_restrict_self, keyctl"),
    home("working and root directory, umask", "chdir, chroot, umask"),
    home("session, group, terminal", "setsid, setpgid"),
    home("parent-death signal, subreaper", "PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER"),
    home("core dumps, tracers", "PR_SET_DUMPABLE, PR_SET_PTRACER"),
    home("timers", "alarm, setitimer, timer_create").note("for CPU-time timers, see below"),
    home("processors", "sched_setaffinity").note("applies at home; a guest runs on all CPUs that its node allows"),
    home("I/O priority", "ioprio_set, PR_SET_IO_FLUSHER"),
    home("OOM score", "oom_score_adj").note("on a remote node, guests are killed first"),
    home("name", "PR_SET_NAME"),
    home("I/O privilege level", "iopl").note("a port access migrates the process home"),
    stays("syscall user dispatch", "PR_SET_SYSCALL_USER_DISPATCH", DISPATCH),
    stays("trap flag", "popf", TRAPS).note("if set on a remote node, it works there"),
    stays("breakpoints", "ptrace", BREAKPOINTS).note("even after the tracer has detached"),
    stays("I/O ports", "ioperm", PORTS),
    stays("segments", "modify_ldt, set_thread_area", SEGMENTS),
    stays("seccomp filter", "seccomp", FILTER),
    stays("shadow stack", "ARCH_SHSTK_ENABLE", SHADOW_STACK),
    stays("tagged addresses", "ARCH_ENABLE_TAGGED_ADDR", TAGS),
    stays("real-time policy", "sched_setscheduler", REAL_TIME),
    stays("core scheduling", "PR_SCHED_CORE", CORES),
    stays("CPU-time timers", "setitimer, timer_create", CPU_TIMER),
    stays("network namespace", "unshare, setns", NETWORK).note("if different from mosrun's"),
    stays("pid namespace", "unshare, setns", PIDS).note("if different from mosrun's"),
    stays("time namespace", "unshare, setns", CLOCKS).note("if different from mosrun's"),
];
