//! Every published library path must resolve, or this file does not compile.

#![allow(unused_imports)]

macro_rules! published {
    ($($($module:ident)::+ { $($item:ident)* })*) => {
        $(const _: () = {
            use mos::$($module)::+ as published;
            $(use published::$item as _;)*
        };)*
    };
}

// The paths of 12e2b10.
published! {
    balance { Answer Ask Asking Balancer Bargain Bound Candidate Choice Costs FreezeOrder FreezeRules Freezer Granted
        Process Site Subject Time }
    config { BestNode Config ConfigError Fingerprint FreezeConf Hosts Lookup MaxGuests Member MosrunConf Named NodeMap
        Overrides Partner Paths Ports PrivateConf Range Secret UserView check_aliases own_address read_hidden read_ports
        read_retainpri read_secret read_speed read_table read_text remove save }
    config::freeze { DEFAULT_DIR FreezeConf FreezePolicy LoadUnit MAX_DIRS }
    config::journal { note }
    config::partners { DEFAULT_PRIORITY MAX_NAME Partner check_name names range relation_line with_relation }
    config::private { DEFAULT_DIR PrivateConf PrivateDir Whose }
    event { }
    event::local { LocalConn Turn }
    gossip { Gossip Item Known Load MAX_DATAGRAM MAX_NOTE Message Note Standing Time UNIT WINDOW }
    guest { }
    guest::actions { }
    guest::arrive { become_user run }
    guest::channel { }
    guest::ctl { Ctl }
    guest::desk { Desk Notice STOPPED }
    guest::desk::shortcuts { IDLE Shortcut Shortcuts WHOLE }
    guest::filter { is_local program }
    guest::host { serve }
    guest::late { }
    guest::leave { }
    guest::live { }
    guest::maps { }
    guest::marks { }
    guest::process { Beginning CPU_REPORT Ending Guest }
    guest::signals { FRAME_MASK }
    guest::sleep { join }
    guest::stop { alive number_of }
    guest::successors { Handed }
    guest::thread { Awaits Call Holds Phase Repeated Sleep Step Thread }
    guest::threads { NewChannel }
    guest::wait { OWN }
    guest::weight { Weight }
    home { }
    home::bound { inherited portable set told }
    home::clocks { calls complete }
    home::filter { may_ask rules }
    home::habits { A_CALL Habits Prospect Used VARIABLE WHOLE WORTHWHILE file name_of_children }
    home::interface { Ask DONE_AT_HOME INSIDE KILLS NOT_THERE PRIORITY PRIVATE REPORTED RESTART Settings Wanted may_name
        name_of serve }
    home::launch { Checkpoints Hello IS_THERE Introduction Location Options Ready WardenJob enter enter_until exec
        exec_native inherited_memory place }
    home::mover { Freeze FromMover Job Leases Other OutJob Saving View register run }
    home::mover::back { back }
    home::mover::closed { Unprotected protect }
    home::mover::errands { map_stubs pass_calls put_back send }
    home::mover::interrupted { }
    home::mover::interrupted::armed { Timed }
    home::mover::interrupted::begun { Begun }
    home::mover::interrupted::lasting { go_in go_on goes_on leaves stubs_for woken }
    home::mover::interrupted::times { Again comes goes_in goes_on keep leaves of_socket result take_out }
    home::mover::interrupted::transfers { ends is_cut leaves }
    home::mover::interrupted::transfers_back { apart attend check close comes goes_on keep leave read }
    home::mover::interrupted::waits { begun enter into_call is_inside to_last_call }
    home::mover::out { out }
    home::mover::park { Parked park parked set_why take why }
    home::mover::reconcile { Reconciliation plan }
    home::mover::restart { ARE_THERE IS_THERE restart }
    home::mover::resume { resume }
    home::mover::seize { Held HeldThread free_descriptors let_go seize seize_as way_back write_stub }
    home::mover::start { Begins no_way refuse wait_for_program }
    home::mover::stubs { AWAY all deputy in_stub is_deputy lost mark_ours must_be_here place serving stub_at write_code
        }
    home::private { Directories Lead }
    home::private::filter { rules }
    home::private::storage { BLOCK Storage }
    home::program { of_32_bits }
    home::restart { restart }
    home::saved { Checkpoint Head Saved }
    home::saved::earlier { Former find }
    home::saved::files { OpenFile Take What of reopen }
    home::saved::private { Private add finish make }
    home::saved::record { Record }
    home::saved::series { Series }
    home::saved::tree { Descriptor Member Opened Socket State Thing Tree View Watched What }
    home::saved::tree::anonymous { make parse }
    home::saved::tree::catalogue { Catalogue }
    home::saved::tree::contents { read }
    home::saved::tree::record { Record SavedTree }
    home::saved::tree::reopen { open take take_terminal }
    home::saved::tree::sockets { Made finish make strange }
    home::saved::tree::under_way { own_sockets takers }
    home::saved::unfinished { Unfinished place }
    home::warden { run }
    home::warden::commands { Commands is_shell }
    home::warden::ctl { is_stopped }
    home::warden::family { }
    home::warden::freezer { is_automatic }
    home::warden::guard { run }
    home::warden::interrupt { }
    home::warden::ledger { Account Ledger }
    home::warden::list { }
    home::warden::movers { }
    home::warden::notify { concerns_warden }
    home::warden::observe { }
    home::warden::onlookers { borrow }
    home::warden::post { Letter Post }
    home::warden::proc { Moving Onlookers OwnRequest Proc Saves Told }
    home::warden::runs { Runs program_of }
    home::warden::safe { Lease LeasedFile Lender Safe }
    home::warden::sessions { Inherited Sessions above }
    home::warden::state { Ctl Follower Gathering Guarded HeldCall HostQuestion Interruption Mover NewProgram Observation
        Observed Shaking Succeeds Succession Warden }
    home::warden::usage { LAST_WORD }
    home::warden::views { }
    image { Area FileArea HomeId Kind Logbook MAX_THREADS Meta MmLayout Moment OwnFile Program Seat Thread }
    image::alarms { Alarms Due Timer of }
    image::areas { Area FileArea Kind MEMORY_DIR TASK_END anonymous_at areas ascending files is_common is_for_monitors
        of_guest }
    image::attributes { keeps_home print }
    image::attributes::table { Attribute BREAKPOINTS CLOCKS CORES CPU_TIMER DISPATCH FILTER InForce NETWORK PIDS PORTS
        REAL_TIME ROWS SEGMENTS SHADOW_STACK TAGS TRAPS }
    image::attributes::words { Of Words calls note_scheduling noted of_calls of_scheduling questions scheduling told }
    image::backing { AtHand Backings backing_of }
    image::calls { Calls Injected Question Reply words }
    image::capture { Inner Whole has_number inner_state is_in_vdso layout_of local_state mend_interruption mm_layout
        thread_state whole_state }
    image::check { LOCKED_MAX apparent memory own_memory unseen why_not why_not_together }
    image::clocks { Clocks }
    image::commons { Present descriptors present }
    image::copier { Copier Files Survey is_anonymous send_own }
    image::copier::watched { widen }
    image::copier::whole { Whole own }
    image::depot { Extent Table }
    image::depot::growing { Growing }
    image::depot::put { Earlier Inlet Intake Kin }
    image::depot::take { Files Outlet }
    image::digest { Digest Key }
    image::eager { pages }
    image::fetch { Connect Missing Part Parts serve }
    image::frames { lead_back }
    image::gadget { BYPASS Chore DATA DATA_LEN PERMITS SCRATCH TIMES code ours run_list }
    image::layout { Backed Changes Plot changes continues fetched_files fetched_places holding mapped_to may_be_fetched
        more_stack outside places }
    image::marks { Fate Mark Marks Protection ROWS Row concerns keys }
    image::own { Origin }
    image::pages { BATCH_BYTES BATCH_PIECES Got Head Piece ZEROS read_head receive }
    image::pending { Pending of }
    image::pull { Again Puller Window }
    image::push { DONE TAKEN push }
    image::ranges { Range ascend common holds minus push sorted total union within }
    image::relayout { }
    image::replace { Besides Replaced Replacement Shared replace }
    image::restore { Built GuestBuilder TRACED gadget limits_here }
    image::sandbox { Empty Numbers start }
    image::seed { program }
    image::shelved { BUILT Candidate Has LEAST Shelf candidates give is_built is_past known_as take }
    image::standing { Standing of }
    image::store { Aim FROZEN LEVEL Reader SAVED SAVED_1 SAVED_TREE Writer }
    image::successor { Fetched LONGEST Overlay Successor actions_after clear lay_out read take_over }
    image::template { Shape }
    image::vdso { find_syscall hash hash_of patch read read_at room }
    image::vdso::clock { Detour begin_of_call }
    image::way_back { WayBack }
    image::young { Page Young }
    mail { Address MOST_BYTES MOST_ENDS MOST_MESSAGES Message Sender }
    mail::carried { Carried Correspondent Line }
    mail::filter { Filter Impossible MOST_STORED SIZE }
    mail::flow { Counts Flow Unread }
    mail::mailbox { Flags Mailbox Reading Seen }
    mail::names { Name parse }
    mail::outgoing { Outbox Room }
    mail::reception { Reception }
    mail::room { ALL Amount left promise }
    mail::solo { Solo }
    mail::words { LEN_AT Nonsense WORD_LEN Word }
    migrate { limit_silence }
    migrate::answers { Answers }
    migrate::deputy { Deputy Meanwhile SigInfo Spare StubFrame checked is_signal }
    migrate::deputy::listed { Done Given ListedCall }
    migrate::deputy::pages { Pages }
    migrate::fault { FAMILY_POINTS FREEZE_POINTS LATE_POINTS LINK_POINT POINTS SAVE_POINTS YOUNG_POINTS point }
    migrate::ipc { is_removed }
    migrate::mirror { mirrored mirrored_all }
    migrate::outgoing { LATE_VARIABLE Late Outgoing Stage WORTHWHILE_VARIABLE send_mail worthwhile }
    migrate::rounds { LITTLE MOST_STAGES Next PATIENCE_AWAY PATIENCE_HOME Rounds WORTHWHILE }
    migrate::sockets { is_ready is_stream of_process option time_out }
    migrate::source { FRAME_LIMIT Rest Takes Toll hand_over offer parse_token reason }
    migrate::target { CHANNEL_WAIT Reception announce_channel await_word take_deputies }
    migrate::tracee { cont detach has_fault interrupt kill listen regs set_regs set_siginfo set_sigmask siginfo step
        to_syscall wait wait_nohang wait_until }
    node { LOG_FILTER Options read_report run }
    simulate { }
    simulate::balance { POLICIES Result compare simulate }
    simulate::gossip { Ages Noticed Outcome Setting expectation simulate }
    simulate::picture { Chart Curve }
    simulate::random { Random }
    simulate::theory { Theory }
    simulate::workload { NodeSpec Outage Restart STANDARD Task Workload parse standard }
    sys { }
    sys::abi { AT_FDCWD BLOCKABLE BUS_MCEERR_AR DefaultAction EACCES EADDRINUSE EAGAIN EBADF EBUSY ECONNABORTED
        ECONNREFUSED EFAULT EHOSTDOWN EIDRM EINTR EINVAL EMFILE ENODATA ENOENT ENOMEM ENOSPC ENOSYS ENXIO EOPNOTSUPP
        EPERM ERESTARTNOHAND ERESTARTNOINTR ERESTARTSYS ERESTART_RESTARTBLOCK ESRCH ETIMEDOUT EXDEV PAGE RED_ZONE
        SEGV_MAPERR SIGALRM SIGBUS SIGCHLD SIGILL SIGIO SIGKILL SIGPROF SIGSEGV SIGSTOP SIGTRAP SIGVTALRM SIG_DFL
        SIG_IGN SYSCALL bit default_action }
    sys::abilities { Ability Presence all is_at_least release }
    sys::accounts { group_name has_group has_user user_name }
    sys::advice { drops is_known seals }
    sys::affinity { allowed pin }
    sys::anonymous { clock counter list list_add signals }
    sys::backing { Backing HUGE data is_final make_huge }
    sys::bypass { CALLS CALL_LEN PERMITS PERMIT_LEN Permit WAITS called code lane_permit len }
    sys::connections { BOTH_WAYS Choice DATAGRAM FROM_IT STREAM Tcp UNIX accept bind connect end_at_once internet
        internet_ends kind listen listens loopbacks make_room new options other_address other_end own_address pair
        reusable room_of_plain_stream send set_options shut tcp waiting written }
    sys::cpu { FEATURE_WORDS MAX_XSAVE component_offset feature_words fsgsbase_allowed has_keys keep_components
        standard_size uses_keys xfeatures xsave_in_use xsave_size }
    sys::cpu_clock { Elsewhere calls code len process_word }
    sys::errand { MOST_CALLS RawCall back code len stops }
    sys::errno { EFAULT from_raw gone is_cut is_gone }
    sys::holes { Filler stay }
    sys::inject { Injector Notified }
    sys::ipc { is_wait }
    sys::lane { BOARD BOARD_LEN CALLS CODE Carriage Frames HEAD_LEN LANES LOG LONGEST LONG_FRAME RENEW Snapshot Spot
        Tally Terms WAIT WAITS Window code record spot wait }
    sys::launch { NOT_STARTED daemon exec give interface_open interface_tell name_checkpoints plain set_variable }
    sys::lease { WANTED give_back hear is_wanted take }
    sys::lent { DECLARED is_held is_wanted keep may_trace memory ptrace_scope traces untraceable }
    sys::likeness { Environment take_on }
    sys::limits { RLIMIT_AS RLIMIT_CORE RLIMIT_CPU RLIMIT_DATA RLIMIT_FSIZE RLIMIT_MEMLOCK RLIMIT_NOFILE RLIMIT_NPROC
        RLIMIT_STACK all of own set_own take_over }
    sys::load { NodeMemory available_memory free_swap has_to_spare is_crowded memory running }
    sys::locked { huge ranges }
    sys::locks { Lock Owner parse }
    sys::looks { Looking }
    sys::mem { Buffer ProcMem read read_exact read_many read_string read_vec word32 word64 write write_all
        yields_to_force }
    sys::missing { Device Event Filled }
    sys::named { CALLS Does Named closes_on_exec find flags make open }
    sys::nameless { as_user create have is_in_memory program room }
    sys::namespace { NEW_IPC NEW_MOUNT NEW_NET NEW_PID NEW_TIME NEW_USER NEW_UTS empty_root fork_sibling is_root
        keep_choice_of_numbers mount_own_proc set_time_offsets unshare unshare_user }
    sys::numbers { above copy is_open is_passed_on put seek set_flags }
    sys::openers { Desk FileOpener is_of_system own_path reference }
    sys::own_files { File descriptor_in is_for_home is_named_for_home tells_of_tracer thread_of }
    sys::own_text { Footprint Signals behind bytes had_children here letters maps rollup same_place schedstat stat statm
        status }
    sys::pagemap { PAGE Pagemap Ranges Want finds_changes present }
    sys::pipe { both_ends contents make_named make_room room }
    sys::plug { FULL fill inode make pipes }
    sys::poll { Events Interest Source Watch counter wait wait_events }
    sys::process { PR_SET_PTRACER SIGKILL SIGXCPU boottime_ns close_range drop_capabilities effective_uid exists
        exit_now fork fork_numbered gettid gid give_up_group give_up_set_id group join_group kill last_number lead_group
        monotonic_ns number_next numbered parent pause pid pidfd_open random realtime_ns reset_signals robust_list
        same_files same_memory same_open_file sees_others set_dumpable set_name set_no_new_privs set_parent_death_signal
        set_tracer set_user setsid tgkill thread_ns uid }
    sys::procfs { Listed Mapping Maps ProcStatus Stat Timer blocks children comm descriptor descriptors facts fds
        file_mapping how_open listed living maps namespace open_file own_bytes processes resident_pages schedule stat
        status swapped_shared tcp_socket threads timers transfers transfers_directly turns waits_in writes }
    sys::ptrace { EXITKILL Now Rseq Running SigInfo Stopped TRACECLONE TRACEEXEC TRACEFORK TRACESECCOMP TRACEVFORK peek
        poke stop_is_there try_wait_for wait_any wait_for wait_for_any wait_stop }
    sys::pty { Modes create modes number open set_modes take terminal_of write_as_it_is written }
    sys::reflink { share }
    sys::regs { Interrupted NO_CALL REGS SYSCALL_LEN is_to_repeat }
    sys::room { is_short left }
    sys::sched { Wait wait_of waits }
    sys::scheduling { Scheduling chooses_neighbours }
    sys::seccomp { ALL_THREADS Arg CALLER_HIGH CALLER_LOW HIGH INSTALL_FLAGS Listener NATIVE Notification Response Rule
        SET_MODE_FILTER Verdict can_wait_killable fprog_bytes install program }
    sys::smaps { Noted noted noted_up_to }
    sys::socket { AbstractListener MOST_FDS Peer TCP_OPTIONS connect_from end_sooner has_data keep_little peer peer_pid
        receive receive_up_to recv_with_fd send_with_fd send_with_fds source_for tune_tcp wait_readable wait_writable }
    sys::spawn { become_same_binary detached dies_with_us fresh in_new_session pass_fds same_binary with_signal_mask }
    sys::status { EVENT_CLONE EVENT_EXEC EVENT_FORK EVENT_STOP EVENT_VFORK Status }
    sys::stub { ASIDE_AT DECIDED Data ENTRY HANDED LAND LANDING LEAVING LOST LOST_LEN OPENED PARKED SPARE UNDO
        after_interrupt code first_of gadget handler is_behind_call is_inside landing leads_home ready restorer serving
        time time_of time_over }
    sys::stub::aside { list }
    sys::stub::frame { build }
    sys::stub::layout { ABORTABLE ABORTED ANSWER_LEN ASIDE ASIDE_LIST AT_HOME BIG BIG_AREAS BIG_SIZE CODE COMMIT DATA
        END_THREAD FELL_BACK FINAL FORK FRAME FRAME_SIZE GET_ACTIONS HEARD HEARD_SHIFT INLINE_IN INTERRUPTED KIND_REPLY
        KIND_SIGNAL LIST LISTED_LEN NO_CALL OUT_BY_RESULT PARKING PLACES PROGRAM PUT_BACK REQUEST_LEN ROOM SETTLE
        SET_ACTIONS SET_MASK SIGINFO_LEN STACK_TOP STAGING STAGING_SIZE STUB_SIZE THREAD THREADS UNDO_LEN UNDO_LIST
        UNIT_SHIFT stub_of }
    sys::stub::rest { REST REST_LEN Rest TRANSFER begin holds made }
    sys::stub::timed { TIMED call holds ready }
    sys::terminal { give take_back }
    sys::tracked { CpuClock alive carried clock_ns copy_of_descriptor current_call descriptors dumps_core ends file_of
        open_files_limit process_clock say stack_pointer tgid tracer used_ns waiting_call }
    sys::tunnel { create }
    sys::turn { is_real_time keep_first undisturbed }
    sys::unix { AbstractListener Changed Ended Fork SIGALRM SIGCHLD SIGCONT SIGHUP SIGINT SIGKILL SIGQUIT SIGSTOP
        SIGTERM SIGTSTP SIGTTOU SIGUSR1 SIGUSR2 SIGWINCH SignalFd SignalMask become_subreaper chance changed clock_ticks
        die_with_parent dup_onto end_by_closed_pipe euid exec_with fork heed_children ignore_file_limit inherited_fd
        interface_addresses kill local_addresses may_write memfd new_session peer_pid raise_file_limit random random_u64
        reap terminal_size terminal_width try_lock uid umask }
    sys::unseen { open }
    sys::writes { OPEN OPEN_FOR_ALL STOPS WriteWatch code fd_of }
    syscall { After Change Class Fault Fds Follows Forward GROWING Growth GuestMemory Home HostCall Local MappedMemory
        PAST_WARDEN PIECE Plan Portion ProcessMemory Restart Resume Row Rule SHORT_PIECE SocketWait StrError Test
        TimeOut Unpack When after copies descriptors drops_contents filter_rules follows forward grows held_back
        is_allowed is_long_write is_timed_futex look_for_child plan plan_exec poll_input read_ahead segments sends
        socket_wait temporary_mask time_out_ns until_ready waits_for_child whole_transfer with_time_left }
    syscall::epoll { CHANGES EDGE ListWait REMOVES Readiness UNUSUAL waits }
    syscall::errno { E2BIG EAGAIN EBADF EFAULT EINTR EINVAL EIO ENAMETOOLONG ENOSYS EOPNOTSUPP EPERM }
    syscall::foregone { Around Foregone IDS Shown changes_ids copy of_descriptor pipe shows }
    syscall::fork { CLONE_CHILD_CLEARTID CLONE_CHILD_SETTID CLONE_CLEAR_SIGHAND CLONE_DETACHED CLONE_FILES CLONE_FS
        CLONE_PARENT CLONE_PARENT_SETTID CLONE_PIDFD CLONE_PTRACE CLONE_SETTLS CLONE_SIGHAND CLONE_SYSVSEM CLONE_THREAD
        CLONE_UNTRACED CLONE_VFORK CLONE_VM Fork parse }
    syscall::interrupted { }
    syscall::interrupted::children { look_for_child waits_for_child }
    syscall::interrupted::codes { comes_first fails_by_stop give_result in_call result_of_repeated unheard_code
        waiting_code }
    syscall::interrupted::resume { Resume code_of settled }
    syscall::interrupted::sockets { SocketWait poll_input socket_wait until_ready }
    syscall::interrupted::timeouts { TimeAt has_wrong_mask held_back is_timed_futex remainder_pointer sleeps_for
        temporary_mask time_at time_out_ns with_time_left }
    syscall::interrupted::transfers { RestOfTransfer SHORT_PIECE copies is_long_write sends whole_transfer }
    syscall::nr { ARCH_PRCTL CAPSET CLOCK_GETRES CLOCK_GETTIME CLONE CLONE3 CLOSE_RANGE COPY_FILE_RANGE DUP2 DUP3
        EPOLL_PWAIT EPOLL_PWAIT2 EXECVE EXECVEAT FCNTL FORK FUTEX GETDENTS GETRUSAGE IOCTL KCMP LSM_GET_SELF_ATTR
        MADVISE MMAP MSGRCV OPEN OPENAT OPENAT2 PERSONALITY POLL PPOLL PRCTL PREAD64 PREADV PREADV2 PRLIMIT64
        PROCESS_VM_READV PROCESS_VM_WRITEV PSELECT6 PWRITE64 PWRITEV PWRITEV2 QUOTACTL READ READV RECVFROM RECVMSG
        RT_SIGSUSPEND RT_SIGTIMEDWAIT SCHED_SETATTR SCHED_SETSCHEDULER SELECT SENDFILE SENDMMSG SENDMSG SENDTO SETITIMER
        SETPRIORITY SETRLIMIT SETXATTRAT SOCKETPAIR SPLICE TIMER_CREATE TIMES VFORK WAIT4 WAITID WRITE WRITEV }
    syscall::print { table }
    syscall::readiness { PollWait waits }
    syscall::streams { Concerns MOST_POLLED POLLIN POLLOUT Parts Polled Transfer concerns selected }
    syscall::strict { LOOKS is_looked_at unsupported }
    syscall::table { END find is_only_at_home may_be_new only_at_home rows }
    syscall::table::memory { DROPS ROWS }
    syscall::table::process { ROWS TRACES }
    syscall::traces { Trace told trace }
    syscall::usage { Elsewhere Whose add add_to is_own waited_child whose }
    wire { }
    wire::again { next_number with_mosd }
    wire::auth { AuthError HELLO_LEN Handshake NODE_MAGIC accept connect keyed }
    wire::bridge { Crossing Invitation LONGEST far_number is_far }
    wire::bytes { deserialize serialize }
    wire::channel { AnswerHeader CHANNEL_MAGIC MAIL_MAGIC Request TOKEN_LEN Token }
    wire::client { CONNECT_TIMEOUT Client Welcome connect_unix with_short_path }
    wire::codec { CodecError decode decode_from encode encode_for encode_into }
    wire::connecting { Connecting }
    wire::control { Admin After Begins Expected Figures FileName Forecast FromMosd Frozen HomeFile Mode NodeInfo Nodes
        ON_ITS_WAY Outcome Place ProcInfo Returns Starter Target ToMosd Weighed }
    wire::cpu { Cpu FEATURES Feature }
    wire::ctl { ADDRESS_OF AWAY_TIME BRIDGE DEVICE ENDS EXECUTES FETCHES FromHost HAS_ALONE IS_YOUNG KEPT LEGACY
        LEGACY_BITS LENDS LENT MAIL_FILL MAIL_PARK MAIL_PLUG MOVES_IN NEVER NOT_NOW ONLOOKERS OTHER_END STAYS SUCCEEDS
        SUCCESSOR_AT ToHost USED VACANT WHOLE }
    wire::frame { Frame FrameBuffer HEADER_LEN LIMIT LIMIT_BEFORE_AUTH WITH_FD read_frame to_frame to_frame_for
        write_frame }
    wire::load { Load }
    wire::mail { Address Doorway Lead Plug Sender Stream }
    wire::node { Built Figures Offer Opening Started Switching VERSION Verdict }
    wire::refusal { Refusal Retry }
    wire::release { Release SILENT Unlike }
    wire::report { Report }
    wire::shortcut { End Ends Key LEN_AT MOST_ROOM Note Promise REMARK_LEN Remark Says Watch }
    wire::unreached { Unreached Why home }
}

// The further paths of a44cde3.
published! {
    balance { Place What Word }
    config::private { Place }
    guest::calls { Carried }
    guest::channel { gone }
    guest::filter { is_notified }
    guest::host { Call Ending FIXED Host Order Phase Sleep Thread }
    guest::late { LateMemory }
    guest::live { Live lock }
    guest::maps { FileMaps }
    guest::repeat { Repeated unheard_code }
    home::launch { Start }
    home::mover { Order }
    home::mover::reconcile { Plan }
    home::mover::rest { apart attend check close comes goes_on keep leave read stubs }
    home::mover::seize { AWAY deputy in_stub is_deputy map_stubs mark_ours pass_calls place send
        serving stub_at words }
    home::warden::copies { LOOK }
    home::warden::observe { Observed }
    home::warden::safe { Kept }
    home::warden::state { Asked Moving Proc Told serve }
    home::warden::usage { Held Question }
    image { Resume }
    image::capture { Calls Injected barriers }
    image::clocks { Moment }
    image::copier { Look }
    image::gadget { Call }
    image::layout { Place TASK_END files }
    migrate::deputy { Frame }
    migrate::live { LATE_VARIABLE Late Outgoing Stage WORTHWHILE_VARIABLE worthwhile }
    migrate::source { Stayed }
    migrate::target { await_channels }
    simulate::picture { Line }
    simulate::workload { Job }
    sys::abi { AF_INET AF_UNIX ARCH_SET_FS ARCH_SET_GS F_DUPFD_CLOEXEC IPPROTO_TCP MADV_DONTNEED
        MADV_DONTNEED_LOCKED MADV_HUGEPAGE MADV_POPULATE_WRITE MADV_REMOVE MAP_32BIT MAP_ANONYMOUS
        MAP_FIXED MAP_FIXED_NOREPLACE MAP_GROWSDOWN MAP_HUGETLB MAP_NORESERVE MAP_PRIVATE MAP_SHARED
        MREMAP_FIXED MSG_CMSG_CLOEXEC MSG_NOSIGNAL O_CLOEXEC O_NONBLOCK PROT_EXEC PROT_NONE
        PROT_READ PROT_WRITE PR_GET_TID_ADDRESS RLIMIT_CORE RLIMIT_NOFILE RLIMIT_STACK SA_NOCLDSTOP
        SA_NOCLDWAIT SA_NODEFER SA_ONSTACK SA_RESETHAND SA_RESTART SA_RESTORER SA_SIGINFO SEEK_CUR
        SIG_SETMASK SOCK_CLOEXEC SOCK_STREAM SOL_SOCKET SO_RCVTIMEO SO_SNDTIMEO SYS_ACCEPT
        SYS_ACCEPT4 SYS_ARCH_PRCTL SYS_BRK SYS_CLOCK_GETTIME SYS_CLOCK_NANOSLEEP SYS_CLONE
        SYS_CLONE3 SYS_CLOSE SYS_CLOSE_RANGE SYS_CONNECT SYS_DUP2 SYS_DUP3 SYS_EPOLL_PWAIT
        SYS_EPOLL_PWAIT2 SYS_EPOLL_WAIT SYS_EXECVE SYS_EXECVEAT SYS_EXIT SYS_EXIT_GROUP SYS_FCNTL
        SYS_FORK SYS_FSTAT SYS_FUTEX SYS_GETITIMER SYS_GETPID SYS_GETRLIMIT SYS_GETRUSAGE
        SYS_GETSOCKOPT SYS_GETTID SYS_KILL SYS_LSEEK SYS_MADVISE SYS_MEMBARRIER SYS_MINCORE SYS_MMAP
        SYS_MPROTECT SYS_MREMAP SYS_MUNMAP SYS_NANOSLEEP SYS_OPEN SYS_OPENAT SYS_POLL SYS_PPOLL
        SYS_PRCTL SYS_PREAD64 SYS_PSELECT6 SYS_READ SYS_READV SYS_RECVFROM SYS_RECVMSG
        SYS_RESTART_SYSCALL SYS_RSEQ SYS_RT_SIGACTION SYS_RT_SIGPENDING SYS_RT_SIGPROCMASK
        SYS_RT_SIGRETURN SYS_RT_SIGSUSPEND SYS_RT_SIGTIMEDWAIT SYS_RT_TGSIGQUEUEINFO SYS_SCHED_YIELD
        SYS_SELECT SYS_SEMTIMEDOP SYS_SENDMMSG SYS_SENDMSG SYS_SENDTO SYS_SETRLIMIT SYS_SETSID
        SYS_SETSOCKOPT SYS_SET_ROBUST_LIST SYS_SET_TID_ADDRESS SYS_SIGALTSTACK SYS_SOCKET
        SYS_SOCKETPAIR SYS_TGKILL SYS_TIMES SYS_VFORK SYS_WAIT4 SYS_WAITID SYS_WRITE SYS_WRITEV
        TCP_NODELAY }
    sys::errand { Call }
    sys::load { Memory }
    sys::own_files { names_memory tells_of_memory }
    sys::process { copy_of_descriptor }
    sys::procfs { Status }
    sys::regs::index { FS_BASE GS_BASE ORIG_RAX R10 R8 RAX RCX RDI RDX RIP RSI RSP }
    sys::regs { Regs }
    sys::socket { limit_receive }
    sys::unix { end_by_closed_pipes user_name }
    syscall { Step }
    wire::channel { ABORTABLE ABORTED ANSWER_LEN AT_HOME Answer BIG BIG_AREAS BIG_SIZE CODE COMMIT
        DATA END_THREAD FELL_BACK FINAL FORK FRAME FRAME_SIZE GET_ACTIONS HEARD HEARD_SHIFT
        INLINE_IN INTERRUPTED KIND_REPLY KIND_SIGNAL NO_CALL OUT_BY_RESULT PARKING PLACES PROGRAM
        REQUEST_LEN ROOM SETTLE SET_ACTIONS SET_MASK SIGINFO_LEN STACK_TOP STAGING STAGING_SIZE
        STUB_SIZE THREAD THREADS UNIT_SHIFT stub_of }
}
