//! Requests to the warden. Each is an open(2) of a name in `/proc/self`, which the job's filter intercepts.
//!
//! A missing warden, or an older one that does not know the name, leaves the caller with an errno. The
//! encoding of a row must never change. MOSIX's own names are in `home::interface`.

mod cost;
mod encoding;
#[cfg(test)]
mod tests;
mod values;

use std::net::Ipv4Addr;

pub(crate) use self::cost::{Cost, Usage};
use self::encoding::{ARG, Field, HIGH, InName, LOW, MODE, PEAK, bits, requests};
pub(crate) use self::encoding::{Call, Open, Word};
pub(crate) use self::values::*;
use super::mail::Address;
use super::system_time::Account;
use super::tasks::Report;
use crate::sys::abi::O_NONBLOCK;
use crate::sys::ids::{Fd, Pid};

// A row is `name, access mode, hold => Request(argument: type = position, ...) -> reply`.
//
// Before Linux 5.19, a signal cancels a notification. `HOLD` stops the caller of a request that is slow or
// has side effects. Those that start a program must trace the caller, and recognize a repetition themselves.
const HOLD: bool = true;
const PLAIN: bool = false;

requests! {
    // From hosts, through a deputy.

    /// The CPU time used on remote nodes, in nanoseconds.
    "awaytime", 0, HOLD => RemoteTime(of: Subject = MODE, pid: Pid = ARG) -> u64;
    /// The peak resident size on remote nodes, in KiB. Follows [`RemoteTime`].
    "peakmemory", 0, PLAIN => PeakMemory(of: Subject = MODE, pid: Pid = ARG) -> u64;
    /// Reports the usage of a guest that exits without a control connection.
    "usedaway", 0, HOLD => ExitUsage(ns: u64 = ARG, peak_kb: u64 = PEAK) -> ();
    /// The same for a child, or for all reaped ones (pid 0). True if each child must report for itself.
    "legacy", 0, HOLD => ChildUsage(child: Pid = bits(40, 24), ns: u64 = bits(0, 40), peak_kb: u64 = PEAK) -> bool;
    /// Reports system time unless `ns` is 0, and reads the account.
    "stime.", 0, HOLD => SystemTime(account: Account = InName, ns: u64 = ARG) -> u64;

    /// The address at which home reaches a node.
    "addressof", 0, HOLD => AddressOf(node: Ipv4Addr = ARG) -> Ipv4Addr;
    /// The bits of the job's `config::Disabled`.
    "disabled", 0, PLAIN => DisabledOptimizations -> u64;
    /// Whether no other process has this open file description.
    "hasalone", 0, HOLD => IsSoleOwner(fd: Fd = ARG) -> bool;
    /// Whether the process holds no record lock and no lease.
    "unlocked", 0, HOLD => IsUnlocked -> bool;
    /// Whether the host may take the contents of a private file (`mosrun -X`).
    "lendsprivate", 0, HOLD => BorrowFile(fd: Fd = ARG) -> Lending;

    /// Whether the host may copy a file for a mapping: 0 if not, `ctl::UNLEASED`, or a greater version.
    /// Two leases have the same version only if no writer came between. See also `ctl_ext::WATCHED`.
    "copyshared", 0, HOLD => CopyShared(fd: Fd = LOW, knows_watches: bool = bits(62, 1)) -> i64;
    "copyprivate", 0, HOLD => CopyPrivate(fd: Fd = LOW, knows_watches: bool = bits(62, 1)) -> i64;
    /// These end leases, the last one those of a `vfork` child's parent. True if any remain.
    "releaseunmapped", 0, HOLD => ReleaseUnmapped -> bool;
    "releaseall", 0, PLAIN => ReleaseAll -> bool;
    "expireparent", 0, PLAIN => ExpireParent(is_wanted: bool = ARG) -> bool;
    /// Succeeds if the job's filter lets the warden delay nonblocking opens of leased files.
    "delayswriters", 1 | O_NONBLOCK, PLAIN => DelaysWriters -> ();
    /// Opens `/dev/userfaultfd` for a deputy that may not. It is only for [`WatchReaders`].
    "userfaultfd", 0, PLAIN => OpenUserfaultfd -> Fd;
    /// Registers the deputy's memory. The address in `channel::ASIDE` has a count and the ranges to exclude.
    /// The warden replaces them with a `channel::LIST` that stashes the rest, and returns its length.
    "onlookers", 0, HOLD => WatchReaders(userfaultfd: Fd = ARG) -> u64;

    /// These open the placeholder fd of the process's mailbox, or of a connection to another.
    "mailplug", 2, HOLD => OpenMailbox -> Fd;
    "mailplug", 1, HOLD => OpenMailTo(to: Address = ARG) -> Fd;
    /// Sets the readiness of a placeholder.
    "mailfill", 1, HOLD => SetMailLevel(fd: Fd = LOW, bytes: u16 = bits(32, 16), generation: u16 = bits(48, 16)) -> ();
    /// These create and discard the file for the mailbox state of a process without a host.
    "mailpark", 2, HOLD => ParkMail -> Fd;
    "mailpark", 1, HOLD => UnparkMail -> ();
    /// Opens a file with the `shortcut::Ends` of an fd, if that may become a direct stream.
    "ends", 0, HOLD => StreamEnds(fd: Fd = ARG) -> Fd;
    /// Duplicates the other end of a connection.
    "otherend", 0, HOLD => OpenPeer(peer: Pid = HIGH, fd: Fd = LOW) -> Fd;
    /// Opens the handle of a `wire::bridge`, if the other end has another home.
    "bridge", 0, HOLD => OpenBridge(upper_key: u64 = HIGH, fd: Fd = LOW) -> Fd;

    /// Whether the guest is a script that was placed together with its commands.
    "whole", 0, PLAIN => IsWholeScript -> bool;
    /// Whether the user chose the start node. A nested mosrun changes this setting.
    "moskeepnode", 0, PLAIN => KeepsNode -> bool;
    /// Has a mover take the deputy's next program to a node. The unspecified address cancels that.
    "executes", 0, PLAIN => ExecOn(node: Ipv4Addr = ARG) -> ();
    /// Keeps the channel for the next program; fd 0 cancels that. The `execve` then returns the length of
    /// a `Successor` at `ctl::SUCCESSOR_AT`, which a `Fetched` may follow if the host fetches pages.
    "succeeds", 0, PLAIN => ExecInPlace(channel: Fd = ARG, fetches: bool = MODE) -> ();
    /// Offers the host of an exiting guest for reuse. A program arrives as after [`ExecInPlace`], with its
    /// pid in the upper half of the result.
    "vacant", 0, HOLD => OfferHost(node: Ipv4Addr = HIGH, channel: Fd = LOW, fetches: Fetches = MODE) -> Reuse;

    "mosjournal", 0, HOLD => CreateJournal -> Fd;
    /// `roles` are those of `tasks::ROLES` that the host knows.
    "mosprotect", 0, PLAIN => GetProtection(roles: i64 = ARG) -> Protection;
    "mosspace", 0, PLAIN => JournalMayGrow(fd: Fd = ARG) -> bool;
    /// The committed records end with a space of this length. False if they will not be compacted.
    "moscompact", 0, HOLD => CompactJournal(len: u64 = ARG) -> bool;
    /// Whether home has memory for the process.
    "mosfits", 0, PLAIN => FitsAtHome -> bool;
    /// Whether home supports `journal::Effect::Fork`.
    "mosforks", 0, PLAIN => RecoversForks -> bool;
    /// Whether the job reads this file. It is clean if a recovery would not truncate it yet, and
    /// exclusive if no other process has its open file description.
    "mosfollowed", 0, HOLD => IsFollowed(fd: Fd = ARG, is_clean: bool = MODE, is_exclusive: bool = PEAK) -> bool;
    /// Whether another instance of the same command has this file open for writing.
    "moswriters", 0, HOLD => HasOtherWriters(fd: Fd = ARG) -> bool;
    /// Returns the part that the job's budget grants. A warden that answers has stubs and movers that
    /// know every record and reply.
    "mosbudget", 0, PLAIN => TakeBudget(cost: Cost = ARG, leaves_reserve: bool = MODE) -> Cost;
    /// How many microseconds a process at home has recently waited for each timeslice.
    "moscpudelay", 0, PLAIN => CpuDelay -> u64;
    /// Reports the kB/s that a transfer has reached, or 0. Returns the job's recent best from that node.
    "moslinkspeed", 0, PLAIN => ShareLinkSpeed(speed: u64 = ARG) -> u64;
    /// True if further reports are wanted.
    "mosusage", 0, PLAIN => ReportUsage(usage: Usage = ARG) -> bool;
    /// The flags with which a recovery could open this file again after a close.
    "mosreopens", 0, PLAIN => ReopenFlags(fd: Fd = ARG) -> u32;
    /// Whether writes may be deferred in spite of hidden limits: no deferred write of the job has failed,
    /// and the `sys::btrfs::Volume`, if any, has this much room in each qgroup.
    "mosdefers", 0, PLAIN => MayDeferWrites(is_btrfs: bool = MODE, volume: u32 = LOW, room_mb: u32 = HIGH) -> bool;
    /// Whether the job was started in this session, and on its controlling terminal.
    "mosterminal", 0, PLAIN => IsJobTerminal(session: u32 = ARG) -> bool;
    /// Returns the worker's channel, or fails if its task is not repeatable.
    "mostask", 1, PLAIN => ReportTask(report: Report = ARG) -> Fd;
    /// These surround an `O_CREAT` by a worker whose effects do not matter. Its path follows the first name's NUL.
    "moscreates", 1, PLAIN => BeforeCreation(directory: Fd = ARG) -> ();
    "moscreated", 1, PLAIN => AfterCreation -> ();

    // From a stub whose channel has failed. `sys::stub` has its own copy of these names.

    "mosrecover", 0, PLAIN => Recover -> ();
    /// The stub is about to kill its process.
    "lost", 0, PLAIN => Lost -> ();
    /// The stub is about to roll its thread back into a wait that has this restart code. It asks again after `EAGAIN`.
    "moswait", 0, PLAIN => ResumeWait(code: u32 = ARG) -> ();

    // From mosrun.

    /// Whether the path at this address is in a private directory.
    "mosprivate", 1, PLAIN => IsPrivate(address: u64 = ARG) -> bool;
    /// Passes the text of a `home::summary::Request`. False if its report is ignored.
    "mossummary", 1, PLAIN => BeginSummary(address: u64 = ARG) -> bool;
    /// These start the program of a nested mosrun on a node. After the second, it may stay at home.
    "mosstart", 1, PLAIN => StartOn(node: Ipv4Addr = ARG) -> ();
    "mosstartf", 1, PLAIN => TryStartOn(node: Ipv4Addr = ARG) -> ();

    // From the Python hook, which would take a value for an fd. The reply is an errno, by default `EEXIST`.

    /// Also sent by mosrun.
    "mospool", 1, PLAIN => Announce(what: Announcement = ARG) -> ();
    "mosfinished", 0, PLAIN => TasksFinished(count: u32 = ARG) -> ();
    /// Changes the number of tasks that the caller's pools were given, or of its pools that do not know theirs.
    "mosplanned", 0, PLAIN => TasksPlanned(is_fewer: bool = bits(0, 1), is_pools: bool = bits(1, 1), count: u32 = bits(2, 29)) -> ();
    /// When the caller's pools should have finished those tasks. 0 if that is unknown.
    "mostimeleft", 0, PLAIN => TimeLeft(seconds: u32 = ARG) -> ();
    /// `EAGAIN` if a pool must not start all of its workers yet.
    "mosadmit", 0, PLAIN => AdmitPool(percent: u32 = bits(0, 8), stalled_seconds: u32 = bits(8, 24)) -> ();
    /// `EOWNERDEAD` if the worker was lost and may be replaced. `Repeated` gives `EALREADY` if the warden
    /// tells the user of that.
    "mosworker", 0, PLAIN => Worker(op: WorkerOp = bits(0, 3), pid: Pid = bits(3, 22), count: u64 = bits(25, 39)) -> ();
    /// `EOWNERDEAD` if the process was lost, and otherwise `ENOENT`.
    "moslost", 0, PLAIN => WasLost(pid: Pid = ARG) -> ();
    /// Adds the CPU time of a worker that a template has reaped to that of the caller's children.
    "moschildtime", 0, PLAIN => AddChildTime(is_system: bool = bits(0, 1), ms: u32 = bits(1, 31)) -> ();
}
