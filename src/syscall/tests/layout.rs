//! Requests without a deputy: what is decided before anything is sent.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::syscall::memory::PAGE;
use crate::syscall::nr;
use crate::syscall::{
    After, Fault, Forward, GuestMemory, Home, HostCall, PIECE, Plan, Portion, after, forward,
    held_back, plan, plan_exec, socket_wait, temporary_mask, time_out_ns, until_ready,
    with_time_left,
};
use crate::wire::channel::{INLINE_IN, STAGING_SIZE};

const HOME: Home = Home {
    stub: 0x7000_0000_0000,
    big: None,
    channels: crate::syscall::Fds::one(900),
    held: crate::syscall::Fds::one(-1),
    pid: 4711,
    piece: crate::syscall::PIECE,
};

/// Memory by pages; what was never stored is not there.
#[derive(Default)]
struct Pages(RefCell<BTreeMap<u64, Vec<u8>>>);

impl Pages {
    fn with(parts: &[(u64, &[u8])]) -> Pages {
        let pages = Pages::default();
        for (addr, data) in parts {
            for page in addr / 4096..=(addr + data.len() as u64) / 4096 {
                pages
                    .0
                    .borrow_mut()
                    .entry(page)
                    .or_insert_with(|| vec![0; 4096]);
            }
            pages.write(*addr, data).unwrap();
        }
        pages
    }
}

impl GuestMemory for Pages {
    fn read(&self, addr: u64, buf: &mut [u8]) -> Result<(), Fault> {
        for (index, byte) in buf.iter_mut().enumerate() {
            let at = addr + index as u64;
            *byte = self.0.borrow().get(&(at / 4096)).ok_or(Fault)?[(at % 4096) as usize];
        }
        Ok(())
    }

    fn write(&self, addr: u64, data: &[u8]) -> Result<(), Fault> {
        for (index, &byte) in data.iter().enumerate() {
            let at = addr + index as u64;
            self.0.borrow_mut().get_mut(&(at / 4096)).ok_or(Fault)?[(at % 4096) as usize] = byte;
        }
        Ok(())
    }
}

fn forwarded(plan: Plan) -> Forward {
    match plan {
        Plan::Forward(forward) => forward,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_path_goes_inline() {
    let mem = Pages::with(&[(0x10_0ff0, b"/etc/passwd\0")]);
    let open = forwarded(plan(2, [0x10_0ff0, 0, 0, 0, 0, 0], &mem, &HOME));
    assert_eq!(open.request.args[0], HOME.stub + INLINE_IN);
    assert_eq!(&open.input[..12], b"/etc/passwd\0");
    assert_eq!((open.request.in_ptr, open.request.in_len), (0, 16));
    assert_eq!((open.request.out_fixed, open.request.out_max), (0, 0));
}

#[test]
fn bad_pointers_are_left_to_the_home_kernel() {
    let mem = Pages::default();
    let null = forwarded(plan(2, [0; 6], &mem, &HOME));
    assert_eq!(null.request.args[0], 0);
    let wild = forwarded(plan(2, [0x5555_0000, 0, 0, 0, 0, 0], &mem, &HOME));
    assert!(wild.request.args[0] > 0x8000_0000_0000);
}

#[test]
fn the_channel_is_not_there() {
    let mem = Pages::default();
    let close = forwarded(plan(3, [900, 0, 0, 0, 0, 0], &mem, &HOME));
    assert_eq!(close.request.args[0], 0x7fff_ffff);
    assert_eq!(
        plan(33, [1, 900, 0, 0, 0, 0], &mem, &HOME),
        Plan::Host(HostCall::DupOverChannel)
    );
    assert_eq!(
        plan(436, [3, u64::MAX, 0, 0, 0, 0], &mem, &HOME),
        Plan::Host(HostCall::CloseRange)
    );
    assert_eq!(
        forwarded(plan(436, [3, 10, 0, 0, 0, 0], &mem, &HOME))
            .request
            .args[..2],
        [3, 10]
    );
}

#[test]
fn large_transfers_need_room_and_go_in_pieces() {
    let mem = Pages::default();
    let args = [3, 0x10_0000, 1 << 30, 0, 0, 0];
    assert_eq!(plan(0, args, &mem, &HOME), Plan::NeedBig(PAGE + PIECE));
    let home = Home {
        big: Some((0x6000_0000_0000, PAGE + PIECE)),
        ..HOME
    };
    let read = forwarded(plan(0, args, &mem, &home));
    let data = 0x6000_0000_0000 + PAGE;
    assert_eq!(read.request.args[1..3], [data, PIECE]);
    // What comes with the data lies before it.
    let request = &read.request;
    assert_eq!((request.out_ptr, request.out_fixed), (data - 64, 64));
    assert_eq!(request.out_max, PIECE);
    assert_eq!(
        read.step,
        Portion::Piece {
            done: 0,
            len: PIECE,
            more: true
        }
    );
    let second = forwarded(forward(0, args, &mem, &home, PIECE));
    assert_eq!(
        second.step,
        Portion::Piece {
            done: PIECE,
            len: PIECE,
            more: true
        }
    );
    let small = forwarded(plan(
        0,
        [3, 0x10_0000, STAGING_SIZE - 112, 0, 0, 0],
        &mem,
        &HOME,
    ));
    assert_eq!((small.request.in_ptr, small.step), (0, Portion::Only));
}

/// The kernel refuses direct transfers (`O_DIRECT`) of memory that is not.
#[test]
fn whole_blocks_are_aligned() {
    let iovecs: Vec<u8> = [0x10_0000u64, 512, 0x10_0400, 1024]
        .iter()
        .flat_map(|word| word.to_le_bytes())
        .collect();
    let mem = Pages::with(&[(0x10_0000, &[7; 8192]), (0x20_0000, &iovecs)]);
    for nr in [nr::PREAD64, nr::PWRITE64] {
        let request = forwarded(plan(nr, [3, 0x10_0000, 4096, 0, 0, 0], &mem, &HOME)).request;
        assert_eq!(request.args[1] % 4096, 0);
    }
    let write = forwarded(plan(nr::PWRITEV, [3, 0x20_0000, 2, 0, 0, 0], &mem, &HOME));
    let vector = (write.request.args[1] - write.base) as usize;
    for iovec in write.input[vector..][..32].chunks(16) {
        let base = u64::from_le_bytes(iovec[..8].try_into().unwrap());
        assert_eq!(base % 512, 0);
        assert_eq!(write.input[(base - write.base) as usize], 7);
    }
    let read = forwarded(plan(nr::PREADV, [3, 0x20_0000, 2, 0, 0, 0], &mem, &HOME));
    assert_eq!(read.request.out_ptr % 512, 0);
    assert_eq!((read.request.out_fixed, read.request.out_max), (0, 1536));
}

#[test]
fn a_message_follows_its_type() {
    let mem = Pages::default();
    for len in [0, 100, 512, 8192] {
        let receive = forwarded(plan(70, [1, 0x10_0000, len, 0, 0, 0], &mem, &HOME)).request;
        assert_eq!(receive.out_ptr + receive.out_fixed, receive.args[1] + 8);
    }
}

/// Of which only what was stored can be written.
struct Bounded(Pages);

impl GuestMemory for Bounded {
    fn read(&self, addr: u64, buf: &mut [u8]) -> Result<(), Fault> {
        self.0.read(addr, buf)
    }

    fn write(&self, addr: u64, data: &[u8]) -> Result<(), Fault> {
        self.0.write(addr, data)
    }

    fn writable(&self, addr: u64) -> Option<std::ops::Range<u64>> {
        let page = addr / PAGE;
        let there = self.0.0.borrow().contains_key(&page);
        there.then_some(page * PAGE..(page + 1) * PAGE)
    }
}

#[test]
fn memory_that_ends_in_the_middle_of_a_call_does_so_at_home() {
    const END: u64 = 0x10_2000;
    let vector = [END - 16, 100, 0x10_0000, 8].map(u64::to_le_bytes).concat();
    let mem = Bounded(Pages::with(&[
        (0x10_0000, &[7; 8191]),
        (0x20_0000, &vector),
    ]));
    let room = 0x6000_0000_0000;
    let home = Home {
        big: Some((room, 3 * PAGE)),
        ..HOME
    };
    let fence = room + 3 * PAGE;
    for nr in [nr::READ, nr::WRITE, nr::SENDTO, nr::RECVFROM] {
        let args = [3, END - 16, 100, 0, 0, 0];
        assert_eq!(plan(nr, args, &mem, &HOME), Plan::NeedBig(2 * PAGE));
        let call = forwarded(plan(nr, args, &mem, &home));
        assert_eq!(call.request.args[1..3], [fence - 16, 100], "call {nr}");
        let fits = forwarded(plan(nr, [3, END - 16, 16, 0, 0, 0], &mem, &home));
        assert_eq!(fits.request.args[1], HOME.stub + INLINE_IN);
    }
    for nr in [nr::READV, nr::WRITEV] {
        let call = forwarded(plan(nr, [3, 0x20_0000, 2, 0, 0, 0], &mem, &home));
        let at = (call.request.args[1] - call.base) as usize;
        let words = call.input[at..at + 32].chunks(8);
        let words: Vec<u64> = words
            .map(|word| u64::from_le_bytes(word.try_into().unwrap()))
            .collect();
        // Nothing can be at the second address.
        assert_eq!((&words[..2], words[3]), (&[fence - 16, 100][..], 8));
        assert!(words[2] < 0x1_0000);
    }
}

/// What follows a segment that cannot be read is not there for the home kernel either.
#[test]
fn a_vector_ends_where_it_cannot_be_read() {
    let vector = |second: u64| {
        let words = [0x10_0000, 8, second, 8, 0x10_0000, 8];
        words.map(u64::to_le_bytes).concat()
    };
    let parts = [vector(0x66_0000), vector(0x10_0008)];
    let mem = Pages::with(&[
        (0x10_0000, &[7; 16]),
        (0x20_0000, &parts[0]),
        (0x20_1000, &parts[1]),
    ]);
    let lengths = |at: u64| {
        let write = forwarded(plan(nr::WRITEV, [3, at, 3, 0, 0, 0], &mem, &HOME));
        assert_eq!(write.request.args[2], 3);
        let base = |at: usize| u64::from_le_bytes(write.input[at..at + 8].try_into().unwrap());
        let start = (write.request.args[1] - write.base) as usize;
        [start, start + 16, start + 32]
            .map(|iovec| (write.input[iovec + 8], base(iovec) >= write.base))
    };
    let (there, not) = ((8, true), (8, false));
    assert_eq!(lengths(0x20_0000), [there, not, not]);
    assert_eq!(lengths(0x20_1000), [there; 3]);
}

#[test]
fn who_does_what() {
    let mem = Pages::default();
    let decide = |nr: u64, args: [u64; 6]| plan(nr, args, &mem, &HOME);
    let locked = [0, 4096, 3, 0x2022, u64::MAX, 0];
    assert!(matches!(decide(9, locked), Plan::GoHome(_)));
    let paths = Pages::with(&[(0x20_0000, b"/proc/self/mem\0\0/proc/self/maps\0")]);
    let opens = |path: u64| plan(257, [-100i64 as u64, path, 0, 0, 0, 0], &paths, &HOME);
    assert!(matches!(opens(0x20_0000), Plan::GoHome(_)));
    assert!(matches!(opens(0x20_0010), Plan::Forward(_)));
    for flags in [1, 2] {
        let maps = [0, 4096, 3, flags, 3, 0];
        assert_eq!(decide(9, maps), Plan::Host(HostCall::MapFile));
    }
    assert_eq!(
        decide(56, [0x3d_0f00, 0, 0, 0, 0, 0]),
        Plan::Host(HostCall::Fork)
    );
    // A thread with descriptors of its own.
    assert!(matches!(
        decide(56, [0x3d_0b00, 0, 0, 0, 0, 0]),
        Plan::GoHome(_)
    ));
    assert_eq!(
        decide(56, [0x120_0011, 0, 0, 0, 0, 0]),
        Plan::Host(HostCall::Fork)
    );
    assert_eq!(
        decide(56, [0x4111, 0, 0, 0, 0, 0]),
        Plan::Host(HostCall::Fork)
    );
    assert!(matches!(decide(38, [1, 0, 0, 0, 0, 0]), Plan::GoHome(_)));
    assert!(matches!(decide(38, [0, 0, 0, 0, 0, 0]), Plan::Forward(_)));
    // SCHED_FIFO with SCHED_RESET_ON_FORK, and SCHED_BATCH.
    let policy = |policy| decide(144, [0, policy, 0x20_0000, 0, 0, 0]);
    assert!(matches!(policy(0x4000_0001), Plan::GoHome(_)));
    assert!(!matches!(policy(3), Plan::GoHome(_)));
    // The own CPU clock, that of process 1, and a clock of descriptor 5.
    assert!(matches!(decide(228, [2, 0, 0, 0, 0, 0]), Plan::Forward(_)));
    assert!(matches!(
        decide(228, [!1u64 << 3 | 2, 0, 0, 0, 0, 0]),
        Plan::Forward(_)
    ));
    assert!(matches!(
        decide(228, [!5u64 << 3 | 3, 0, 0, 0, 0, 0]),
        Plan::Forward(_)
    ));
    assert_eq!(decide(67, [0; 6]), Plan::Errno(22));
    assert!(matches!(decide(500, [0; 6]), Plan::GoHome(_)));
    assert_eq!(decide(9999, [0; 6]), Plan::Errno(38));
    // Its home may have a kernel that knows it.
    let unknown_option = decide(157, [9999, 0, 0, 0, 0, 0]);
    assert!(matches!(unknown_option, Plan::GoHome(_)));
}

#[test]
fn clone3_is_read() {
    let mut words = [0u64; 11];
    words[0] = 0x1_0000_4100;
    words[4] = 17;
    (words[5], words[6]) = (0x7f00_0000, 0x1000);
    let raw: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let mem = Pages::with(&[(0x20_0000, &raw)]);
    let args = [0x20_0000, 88, 0, 0, 0, 0];
    let fork = crate::syscall::fork::parse(435, &args, &mem).unwrap();
    assert_eq!(
        (fork.flags, fork.exit_signal, fork.stack),
        (0x1_0000_4100, 17, 0x7f00_1000)
    );
    assert_eq!(plan(435, args, &mem, &HOME), Plan::Host(HostCall::Fork));
    assert_eq!(
        plan(435, [0x20_0000, 8, 0, 0, 0, 0], &mem, &HOME),
        Plan::Errno(22)
    );
}

#[test]
fn arguments_of_exec_move_as_one() {
    let base = 0x30_0000u64;
    let mut mem = Vec::new();
    for pointer in [base + 0x100, base + 0x110, 0] {
        mem.extend_from_slice(&pointer.to_le_bytes());
    }
    let mem = Pages::with(&[
        (base, &mem),
        (base + 0x100, b"ls\0"),
        (base + 0x110, b"-l\0"),
        (base + 0x200, b"/bin/ls\0"),
    ]);
    let exec = forwarded(plan_exec(59, [base + 0x200, base, 0, 0, 0, 0], &mem, &HOME));
    let start = HOME.stub + INLINE_IN;
    let [path, argv, envp, ..] = exec.request.args;
    assert_eq!((path, envp), (start, 0));
    let word =
        |at: u64| u64::from_le_bytes(exec.input[(at - start) as usize..][..8].try_into().unwrap());
    let text = |at: u64| &exec.input[(at - start) as usize..][..3];
    assert_eq!(
        (text(word(argv)), text(word(argv + 8)), word(argv + 16)),
        (&b"ls\0"[..], &b"-l\0"[..], 0)
    );
    assert_eq!(
        plan_exec(59, [base + 0x200, base + 0x9000, 0, 0, 0, 0], &mem, &HOME),
        Plan::Errno(14)
    );
}

#[test]
fn time_outs_shrink() {
    let mut spec = 5u64.to_le_bytes().to_vec();
    spec.extend_from_slice(&250u64.to_le_bytes());
    let mem = Pages::with(&[(0x40_0000, &spec), (0x40_0100, &[0; 64])]);
    let args = [0x40_0100, 1, 0x40_0000, 0, 8, 0];
    assert_eq!(time_out_ns(271, &args, &mem), Some(5_000_000_250));
    let mut ppoll = forwarded(plan(271, args, &mem, &HOME));
    with_time_left(271, &mut ppoll, 1_000_000_007);
    let at = (ppoll.request.args[2] - ppoll.base) as usize;
    assert_eq!(
        ppoll.input[at..at + 16],
        [&1u64.to_le_bytes()[..], &7u64.to_le_bytes()[..]].concat()
    );

    let args = [0x40_0100, 1, 3000, 0, 0, 0];
    assert_eq!(time_out_ns(7, &args, &mem), Some(3_000_000_000));
    let mut poll = forwarded(plan(7, args, &mem, &HOME));
    with_time_left(7, &mut poll, 1_000_001);
    assert_eq!(poll.request.args[2], 2);
    assert_eq!(time_out_ns(7, &[0, 0, u64::MAX, 0, 0, 0], &mem), None);
}

#[test]
fn masks_of_waiting_calls_are_found() {
    let mem = Pages::with(&[
        (0x50_0000, &0x1234u64.to_le_bytes()),
        (0x50_0008, &0x50_0000u64.to_le_bytes()),
    ]);
    assert_eq!(
        temporary_mask(130, &[0x50_0000, 8, 0, 0, 0, 0], &mem),
        Some(0x1234)
    );
    assert_eq!(
        temporary_mask(270, &[0, 0, 0, 0, 0, 0x50_0008], &mem),
        Some(0x1234)
    );
    assert_eq!(temporary_mask(271, &[0, 0, 0, 0, 8, 0], &mem), None);
}

#[test]
fn what_a_waiting_call_holds_back_is_found() {
    let mem = Pages::with(&[(0x50_0000, &0x1200u64.to_le_bytes())]);
    let at = [0x50_0000, 0, 0, 0, 0, 0];
    // A mask, and a set to wait for.
    assert_eq!(held_back(130, &at, &mem), 0x1200);
    assert_eq!(held_back(128, &at, &mem), 0x1200);
    assert_eq!(held_back(128, &[0x60_0000, 0, 0, 0, 0, 0], &mem), 0);
    assert_eq!(held_back(0, &at, &mem), 0);
}

#[test]
fn a_short_answer_harms_no_one() {
    let mem = Pages::with(&[(0x60_0000, &[7; 300]), (0x60_0200, b"/\0")]);
    let stat = forwarded(plan(4, [0x60_0200, 0x60_0000, 0, 0, 0, 0], &mem, &HOME));
    assert_eq!(stat.unpack.finish(&mem, 0, &[0; 10]), -5);
    assert_eq!(stat.unpack.finish(&mem, -2, &[]), -2);
}

#[test]
fn a_socket_is_waited_for_no_longer_than_there_is_time() {
    let mem = Pages::default();
    let args = [3, 0x10_0000, 0, 0, 0, 0];
    let wait = socket_wait(0).unwrap();
    let asked = forwarded(until_ready(args, wait, 1_500_000_000, &mem, &HOME));
    assert_eq!(asked.request.nr, 271);
    let words = [1u64, 500_000_000].map(u64::to_le_bytes).concat();
    assert!(asked.input.windows(16).any(|part| part == words));
    let pollfd = [3, 0, 0, 0, 1, 0, 0, 0];
    assert!(asked.input.windows(8).any(|part| part == pollfd));
    let next = |value: i64| after(&asked, 0, args, &mem, &HOME, value);
    assert_eq!(next(0), After::Done(-11));
    assert_eq!(next(-9), After::Done(-9));
    assert_eq!(next(1), After::More(Box::new(plan(0, args, &mem, &HOME))));
    assert_eq!(socket_wait(42), None);
}
