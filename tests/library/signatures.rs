//! Calls the library with the names and types of 12e2b10.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use mos::guest::desk::Desk;
use mos::guest::desk::shortcuts::{Shortcut, Shortcuts};
use mos::guest::weight::Weight;
use mos::home::private::Directories;
use mos::home::private::storage::Storage;
use mos::home::warden::commands::Commands;
use mos::home::warden::ledger::Ledger;
use mos::home::warden::proc::OwnRequest;
use mos::home::warden::runs::Runs;
use mos::home::warden::safe::{LeasedFile, Lender, Safe};
use mos::home::warden::sessions::Sessions;
use mos::sys::cpu_time::CpuTime;
use mos::sys::ids::Pid;
use mos::sys::own_text::{Signals, stat};
use mos::sys::seccomp::{NATIVE, Notification};
use mos::sys::{abi, unix};
use mos::wire::control::Begins;
use mos::wire::shortcut::{End, Ends, Watch};

fn memory_file() -> File {
    unix::memfd(c"signatures").unwrap()
}

#[test]
fn the_ledger_takes_plain_and_typed_pids() {
    let mut ledger = Ledger::default();
    ledger.open(1, 0, 0);
    ledger.open(2, 0, 1);
    ledger.used(2, 30);
    ledger.used_by_children(2, 4);
    ledger.used_by_threads(2, vec![(3, 20)]);
    assert_eq!((ledger.own(2), ledger.own(Pid(2))), (30, 30));
    assert_eq!((ledger.of_child(1, 2), ledger.of_thread(2, 3)), (34, 20));
    assert_eq!(ledger.threads(2), [(3, 20)]);
    assert_eq!(ledger.threads(Pid(2)), [(Pid(3), 20)]);
    assert!(ledger.children_of(1).map(|(pid, _)| pid).eq([2]));
    assert!(ledger.is_told(1));
    let child = ledger.get_mut(2).unwrap();
    (child.exited, child.awaits_report) = (true, true);
    assert!(!ledger.is_told(1));
    assert_eq!(ledger.ended(), [2]);
    assert!(ledger.ended_children(1).eq([2]));
    ledger.close(2, true);
    assert!(ledger.get(2).is_none());
    assert_eq!(ledger.children(1), 34);
}

#[test]
fn long_commands_are_spread() {
    let (mut commands, second) = (Commands::default(), Duration::from_secs(1));
    commands.seen(false, second);
    assert!(!commands.spread());
    commands.seen(true, second);
    assert!(commands.spread());
    commands.count(std::process::id() as i32, b"test", second);
    assert!(commands.used().is_none());
}

#[test]
fn a_child_inherits_settings_but_no_statistics() {
    let parent = Weight {
        locked: true,
        whole: Some(true),
        needmem: 5,
        decay: 6,
        cpujob: true,
        cleared: 7,
        calls: 8,
        bytes: 9,
    };
    let child = parent.inherited();
    assert_eq!((child.needmem, child.calls, child.bytes), (5, 0, 0));
}

#[test]
fn private_files_have_pathnames() {
    let mut names = Directories::default();
    names.add("/tmp").unwrap();
    let storage = Storage::create(names).unwrap();
    storage.begin();
    let root = storage.to_save().root.clone();
    let path = storage.path(b"/tmp/a").unwrap().into_string().unwrap();
    assert_eq!(Path::new(&path), root.join("0/a"));
    fs::write(path, "text").unwrap();
    assert_eq!(storage.path(b"/tmp/../usr").as_deref(), Some(c"/usr"));
    assert_eq!(storage.path(b"/usr"), None);
    drop(storage);
    assert!(!root.exists());
}

#[test]
fn stat_takes_nanoseconds_of_user_time() {
    let home = format!("1 (a) S{}\n", " 0".repeat(49));
    let (statm, signals) = ("1 1 0 0 0 0 0", Signals::default());
    let away = [1_000_000_000, 2_000_000_000];
    let text = stat(&home, statm, &signals, away).unwrap();
    assert!(
        text.split(' ')
            .skip(13)
            .take(4)
            .eq(["100", "0", "200", "0"])
    );
    let away = away.map(|ns| CpuTime::new(ns, 0));
    assert_eq!(stat(&home, statm, &signals, away).unwrap(), text);
}

#[test]
fn an_executed_program_is_tracked() {
    let pid = std::process::id() as i32;
    let call = Notification {
        id: 0,
        pid,
        nr: abi::SYS_EXECVE as i32,
        arch: NATIVE,
        ip: 0,
        args: [c"/bin/true".as_ptr() as u64, 0, 0, 0, 0, 0],
    };
    let request = OwnRequest::Start {
        call,
        deferred: None,
    };
    assert!(request.is_execution());
    assert_eq!(request.executor(), Some(pid));

    let runs = Runs::new(None).unwrap();
    assert_eq!(runs.bell(), runs.fd());
    assert_eq!(runs.told(pid), None);
    assert!(!runs.executes(&call));
    runs.placed(pid, Begins::There);
    runs.used_away(pid, 5);
    assert_eq!(runs.told(pid).unwrap().begins, Begins::There);
    assert!(!runs.is_whole(pid) && runs.offered().is_empty());
    assert!(!runs.may_gain(pid) && !runs.is_brief_worker(pid));
    assert_eq!(runs.forecast(0), Default::default());
    runs.end();
}

#[test]
fn a_lease_is_reported() {
    let (socket, _supervisor) = UnixStream::pair().unwrap();
    let mut lender = Lender::new(socket, Safe::default());
    let (file, pid, start_time) = (memory_file(), Pid(1), 0);
    let metadata = file.metadata().unwrap();
    let mut lease = lender.keep(LeasedFile {
        file,
        pid,
        start_time,
    });
    assert_eq!(lender.news(), [lease.is_lent()]);
    lease.hear((metadata.dev(), metadata.ino()));
    assert!(lease.is_wanted());
}

#[test]
fn sessions_keep_the_first_settings() {
    let settings = mos::home::interface::Settings {
        needmem: 5,
        ..Default::default()
    };
    let sessions = Sessions::new(memory_file(), Vec::new(), &settings).unwrap();
    assert_eq!(sessions.first().settings, settings);
}

#[test]
fn an_unannounced_endpoint_knows_its_guest() {
    use mos::wire::control::{Outcome, Target};
    let (mut desk, node) = (Desk::quiet(Default::default()), Ipv4Addr::LOCALHOST);
    desk.has(std::process::id() as i32, node, 1);
    desk.serve_shortcuts(false);
    desk.end_orders(|_| panic!("there are no requests"));
    assert_eq!(desk.refusal(Target::Node(node)), Some(Outcome::Done));
    assert!(desk.is_quiet() && !desk.is_halted());
    assert!(desk.patience().is_some() && desk.next_word().is_none());
}

#[test]
fn direct_streams_keep_their_order_and_epoll_state() {
    let watch = Watch {
        list: 4,
        fd: 3,
        events: 1,
        data: 9,
        outer: Vec::new(),
    };
    let ends = Ends {
        own: End::Socket,
        fds: vec![3],
        impatient: false,
        room: 1 << 16,
        other: 8,
        other_fds: vec![3],
        inode: 1,
        watch: Some(watch),
    };
    let mut streams = Shortcuts::default();
    streams
        .all
        .extend([1, 2].map(|key| Shortcut::new(key, 7, ends.clone(), None)));
    streams.to_the_back(1);
    streams.hear_resting();
    streams.wake();
    assert!(streams.due().is_none() && streams.take_invitation(3).is_none());
    let first = &mut streams.all[0];
    assert_eq!(
        (first.key, first.data(), first.tell_list()),
        (2, Some(9), 0)
    );
    assert!(first.may_be_spun_on());
    first.is_watched_for(libc::EPOLLOUT as u32);
    assert!(!first.may_be_spun_on());
}

#[test]
fn a_repeated_syscall_is_recognized_by_its_registers() {
    let call = mos::guest::repeat::Repeated {
        nr: 7,
        code: 0,
        rip: 7,
        rsp: 7,
    };
    let mut regs = mos::sys::regs::Regs::from_array([7; 27]);
    assert!(!call.is_next(&regs));
    regs.orig_rax = u64::MAX;
    assert_eq!(call.next(&regs), Some(7));
}
