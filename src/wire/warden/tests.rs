use std::fs;

use super::Request::*;
use super::{
    Account, Address, Announcement, Call, Cost, Fd, Fetches, Ipv4Addr, Lending, Mode, Open, Pid,
    Report, Request, Reuse, Subject, Usage, Word, WorkerOp,
};
use crate::sys::launch::OWN_REQUEST;
use crate::wire::tasks::{Event, IS_EXEMPT, ROLES};

const FD: Fd = Fd(5);
const PID: Pid = Pid(9);
const NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

/// What earlier releases send: the name, the flags, the third and fifth arguments, and whether the caller is held.
#[rustfmt::skip]
const GOLDEN: &[(Request, &str, u64, u64, u64, bool)] = &[
    (RemoteTime(Subject::Process, PID), "awaytime", 0, 9, 0, true),
    (RemoteTime(Subject::Children, Pid(0)), "awaytime", 0o101, 0, 0, true),
    (PeakMemory(Subject::Child, PID), "peakmemory", 0o102, 9, 0, false),
    (ExitUsage(1 << 50, 7), "usedaway", 0, 1 << 50, 7, true),
    (ChildUsage(PID, 0xff_0000_0001, 7), "legacy", 0, 0x9ff_0000_0001, 7, true),
    (SystemTime(Account::Process, 0), "stime.process", 0, 0, 0, true),
    (SystemTime(Account::Thread(9), 3), "stime.thread.9", 0, 3, 0, true),
    (SystemTime(Account::Children, 3), "stime.children", 0, 3, 0, true),
    (SystemTime(Account::Child(9), 3), "stime.child.9", 0, 3, 0, true),
    (AddressOf(NODE), "addressof", 0, 0x0a00_0002, 0, true),
    (DisabledOptimizations, "disabled", 0, 0, 0, false),
    (IsSoleOwner(FD), "hasalone", 0, 5, 0, true),
    (IsUnlocked, "unlocked", 0, 0, 0, true),
    (BorrowFile(FD), "lendsprivate", 0, 5, 0, true),
    (CopyShared(FD, true), "copyshared", 0, 0x4000_0000_0000_0005, 0, true),
    (CopyPrivate(FD, true), "copyprivate", 0, 0x4000_0000_0000_0005, 0, true),
    (CopyPrivate(FD, false), "copyprivate", 0, 5, 0, true),
    (ReleaseUnmapped, "releaseunmapped", 0, 0, 0, true),
    (ReleaseAll, "releaseall", 0, 0, 0, false),
    (ExpireParent(true), "expireparent", 0, 1, 0, false),
    (DelaysWriters, "delayswriters", 0o4101, 0, 0, false),
    (OpenUserfaultfd, "userfaultfd", 0, 0, 0, false),
    (WatchReaders(FD), "onlookers", 0, 5, 0, true),
    (OpenMailbox, "mailplug", 0o102, 0, 0, true),
    (OpenMailTo(Address { home: NODE, pid: 9 }), "mailplug", 0o101, 0x0a00_0002_0000_0009, 0, true),
    (SetMailLevel(FD, 2, 0xffff), "mailfill", 0o101, 0xffff_0002_0000_0005, 0, true),
    (ParkMail, "mailpark", 0o102, 0, 0, true),
    (UnparkMail, "mailpark", 0o101, 0, 0, true),
    (StreamEnds(FD), "ends", 0, 5, 0, true),
    (OpenPeer(PID, FD), "otherend", 0, 0x9_0000_0005, 0, true),
    (OpenBridge(0xfedc_ba98, FD), "bridge", 0, 0xfedc_ba98_0000_0005, 0, true),
    (IsWholeScript, "whole", 0, 0, 0, false),
    (KeepsNode, "moskeepnode", 0, 0, 0, false),
    (ExecOn(NODE), "executes", 0, 0x0a00_0002, 0, false),
    (ExecOn(Ipv4Addr::UNSPECIFIED), "executes", 0, 0, 0, false),
    (ExecInPlace(FD, true), "succeeds", 0o101, 5, 0, false),
    (ExecInPlace(Fd(0), false), "succeeds", 0, 0, 0, false),
    (OfferHost(NODE, FD, Fetches::Programs), "vacant", 0o102, 0x0a00_0002_0000_0005, 0, true),
    (OfferHost(NODE, FD, Fetches::All), "vacant", 0o101, 0x0a00_0002_0000_0005, 0, true),
    (CreateJournal, "mosjournal", 0, 0, 0, true),
    (GetProtection(ROLES), "mosprotect", 0, 0x300, 0, false),
    (JournalMayGrow(FD), "mosspace", 0, 5, 0, false),
    (CompactJournal(1 << 40), "moscompact", 0, 1 << 40, 0, true),
    (FitsAtHome, "mosfits", 0, 0, 0, false),
    (RecoversForks, "mosforks", 0, 0, 0, false),
    (IsFollowed(FD, true, false), "mosfollowed", 0o101, 5, 0, true),
    (IsFollowed(FD, true, true), "mosfollowed", 0o101, 5, 1, true),
    (HasOtherWriters(FD), "moswriters", 0, 5, 0, true),
    (TakeBudget(Cost::new(1e-5, 2e-5), true), "mosbudget", 0o101, 0x1_0000_0002, 0, false),
    (CpuDelay, "moscpudelay", 0, 0, 0, false),
    (ShareLinkSpeed(7), "moslinkspeed", 0, 7, 0, false),
    (ReportUsage(Usage { bytes: 1000, protected_ns: 2_000_000, cpu_ns: 3_000_000 }),
        "mosusage", 0, 0x100_0020_0003, 0, false),
    (ReopenFlags(FD), "mosreopens", 0, 5, 0, false),
    (MayDeferWrites(true, 7, 2), "mosdefers", 0o101, 0x2_0000_0007, 0, false),
    (IsJobTerminal(9), "mosterminal", 0, 9, 0, false),
    (ReportTask(Report { event: Event::Leaving, nmigs: 1, channel: FD, first_hidden: Fd(960) }),
        "mostask", 0o101, 0x3_c000_0014_0006, 0, false),
    (BeforeCreation(Fd(-100)), "moscreates", 0o101, 0xffff_ffff_ffff_ff9c, 0, false),
    (AfterCreation, "moscreated", 0o101, 0, 0, false),
    (Recover, "mosrecover", 0, 0, 0, false),
    (Lost, "lost", 0, 0, 0, false),
    (ResumeWait(514), "moswait", 0, 514, 0, false),
    (IsPrivate(1 << 46), "mosprivate", 0o101, 1 << 46, 0, false),
    (BeginSummary(1 << 46), "mossummary", 0o101, 1 << 46, 0, false),
    (StartOn(NODE), "mosstart", 0o101, 0x0a00_0002, 0, false),
    (TryStartOn(NODE), "mosstartf", 0o101, 0x0a00_0002, 0, false),
    (Announce(Announcement::Job), "mospool", 0o101, 0, 0, false),
    (Announce(Announcement::Survive), "mospool", 0o101, 6, 0, false),
];

fn decode(name: &str, value: u64) -> Option<Request> {
    Request::decode(&Open::new(name, [0, value, 0]))
}

#[test]
fn requests_keep_their_encoding() {
    for &(request, name, flags, value, peak, is_held) in GOLDEN {
        let open = request.encode();
        assert_eq!(open.path(), format!("/proc/self/{name}"));
        assert_eq!(open.args(), [0, flags, value, 0, peak, 0], "{request:?}");
        let received = Open::new(name, [flags & 3, value, peak]);
        assert_eq!(Request::decode(&received), Some(request));
        assert_eq!(request.needs_hold(), is_held, "{request:?}");
    }
}

#[test]
fn requests_of_the_hook_keep_their_encoding() {
    for (name, value, request) in [
        ("mospool", 7, Announce(Announcement::Child)),
        ("mospool", 99, Announce(Announcement::Unknown)),
        ("mosfinished", 3, TasksFinished(3)),
        ("mosplanned", 21, TasksPlanned(true, false, 5)),
        ("mostimeleft", 3, TimeLeft(3)),
        ("mosadmit", 0x1000_00ff, AdmitPool(255, 1 << 20)),
        ("mosworker", 0x7e00_004e, Worker(WorkerOp::Flushes, PID, 63)),
        ("moslost", 9, WasLost(PID)),
        ("moschildtime", 7, AddChildTime(true, 3)),
    ] {
        assert_eq!(decode(name, value), Some(request));
    }
}

#[test]
fn other_names_are_not_requests() {
    for name in ["", "migrate", "movesin", "ends.1", "stime.", "stime.x"] {
        assert_eq!(decode(name, 0), None, "{name}");
    }
}

#[test]
fn replies_keep_their_encoding() {
    assert_eq!(
        [0, 1, -2].map(super::FitsAtHome::reply),
        [Ok(false), Ok(true), Err(2)]
    );
    let lendings = [Lending::NotPrivate, Lending::Lent, Lending::Shared];
    assert_eq!([0, 1, 2].map(super::BorrowFile::reply), lendings.map(Ok));
    let reuses = [Reuse::Never, Reuse::Kept, Reuse::NotNow];
    assert_eq!([0, 1, 2].map(super::OfferHost::reply), reuses.map(Ok));
    assert_eq!(super::AddressOf::reply(0x0a00_0002), Ok(NODE));
    let protection = super::GetProtection::reply(0x202).unwrap();
    assert!(protection.mode == Some(Mode::Implied) && protection.roles == IS_EXEMPT);
    assert_eq!(protection.pack(), 0x202);
}

/// Python assignments for the known variants of an enum.
fn python_codes<T: Word + std::fmt::Debug>() -> String {
    let names = (0..).map(|code| format!("{:?}", T::unpack(code)).to_uppercase());
    let names = Vec::from_iter(names.take_while(|it| it != "UNKNOWN"));
    format!("{} = range({})\n", names.join(", "), names.len())
}

/// With `MOS_UPDATE_HOOK` set, this writes them.
#[test]
fn the_hook_has_the_constants_of_the_table() {
    const BEGIN: &str = "# Generated by src/wire/warden/tests.rs.\n";
    const END: &str = "# End of generated code.\n";
    let path = |name, it: Request| format!("{name}_PATH = {:?}\n", it.encode().path());
    let shift = |name, it: Request| format!("{name}_SHIFT = {}\n", it.encode().words[1].ilog2());
    let startup = path("ANNOUNCE", Announce(Announcement::Job)) + &python_codes::<Announcement>();
    let pools = [
        format!("OWN_REQUEST = {OWN_REQUEST:#X}\n"),
        format!("NEW_WORKER = {:#X}\n", Report::NEW_WORKER.0),
        path("FINISHED", TasksFinished(0)),
        path("PLANNED", TasksPlanned(false, false, 0)),
        shift("PLANNED", TasksPlanned(false, false, 1)),
        format!(
            "OPEN_POOLS = {}\n",
            TasksPlanned(false, true, 0).encode().words[1]
        ),
        path("TIME_LEFT", TimeLeft(0)),
        path("LOST", WasLost(PID)),
        path("CHILD_TIME", AddChildTime(false, 0)),
        path("ADMIT", AdmitPool(0, 0)),
        shift("STALLED", AdmitPool(0, 1)),
        path("WORKER", Worker(WorkerOp::Ask, PID, 0)),
        shift("PID", Worker(WorkerOp::Exempt, Pid(1), 0)),
        shift("COUNT", Worker(WorkerOp::Exempt, Pid(0), 1)),
        python_codes::<WorkerOp>(),
    ];
    for (file, wanted) in [("sitecustomize", startup), ("_mos_warden", pools.concat())] {
        let file = format!("{}/applets/workers/{file}.py", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(&file).unwrap();
        let (before, rest) = text.split_once(BEGIN).unwrap();
        let (found, after) = rest.split_once(END).unwrap();
        match std::env::var_os("MOS_UPDATE_HOOK") {
            Some(_) => fs::write(file, [before, BEGIN, &wanted, END, after].concat()).unwrap(),
            None => assert_eq!(found, wanted, "set MOS_UPDATE_HOOK=1 to update {file}"),
        }
    }
}
