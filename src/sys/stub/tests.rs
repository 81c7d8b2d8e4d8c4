//! The stub in real processes: a forked child maps it, jumps into it, and is spoken to over a socket pair.

use std::io::Read;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use super::*;
use crate::wire::channel::*;

mod child;
mod compilers;
mod landing;
mod scripts;
mod signals;

use child::{BASE, Child, FD, SPARE, start, start_with};

/// Exit status of a child that came back through its rollback frame.
const CAME_BACK: i32 = 42 << 8;

#[test]
fn code_fits_its_page_and_entries_are_where_the_constants_say() {
    assert!(code::bytes().len() <= 4096);
    assert_eq!(code::call_ends(), [CALL_END, PLAIN_END]);
    assert_eq!(code()[GADGET as usize..][..3], [0x0f, 0x05, 0xcc]);
    assert_eq!(code()[RESTORER as usize], 0xb8);
    assert_eq!(code()[HANDLER as usize], 0xe9);
}

#[test]
fn calls_are_made_and_answered() {
    let mut child = start();
    assert_eq!(child.call(libc::SYS_getpid, [0; 6]), i64::from(child.pid));
    assert_eq!(
        child.call(libc::SYS_getppid, [0; 6]),
        i64::from(std::process::id())
    );
    assert_eq!(child.call(libc::SYS_close, [77, 0, 0, 0, 0, 0]), -9);
    let (from, to) = child.pipe();
    let place = BASE + INLINE_IN;
    let write = Request {
        nr: libc::SYS_write as u64,
        args: [to, place, 5, 0, 0, 0],
        ..Request::default()
    };
    assert_eq!(child.ask(&write, b"hello").0, 5);
    let read = Request {
        args: [from, place, 100, 0, 0, 0],
        out_ptr: place,
        out_max: 100,
        ..Request::default()
    };
    let read = Request {
        flags: OUT_BY_RESULT | ABORTABLE,
        nr: libc::SYS_read as u64,
        ..read
    };
    assert_eq!(child.ask(&read, &[]), (5, b"hello".to_vec()));
    let failing = Request {
        args: [u64::MAX, 0, 0, 0, 0, 0],
        ..read
    };
    assert_eq!(child.ask(&failing, &[]), (-9, vec![]));
    child.ask(&write, b"abcde");
    let units = Request {
        flags: read.flags | 3 << UNIT_SHIFT,
        args: [from, place, 2, 0, 0, 0],
        ..read.clone()
    };
    assert_eq!(child.ask(&units, &[]).1.len(), 6);
    let cut = Request {
        args: [from, place, 3, 0, 0, 0],
        out_max: 8,
        ..units
    };
    assert_eq!(child.ask(&cut, &[]).1.len(), 8);
    assert_eq!(child.end(), CAME_BACK);
}

#[test]
fn listed_calls_come_before_the_one_of_the_request() {
    let mut child = start();
    let (from, to) = child.pipe();
    let place = BASE + INLINE_IN;
    // The text, then the list: it closes the pipe's end by which is written.
    let mut input = vec![0; 16 + LISTED_LEN + 8];
    input[..5].copy_from_slice(b"hello");
    input[16] = libc::SYS_close as u8;
    input[24..32].copy_from_slice(&to.to_le_bytes());
    input[16 + LISTED_LEN..].fill(0xff);
    let write = Request {
        flags: LIST | ABORTABLE,
        nr: libc::SYS_write as u64,
        args: [to, place, 5, 0, 0, 0],
        mask: place + 16,
        ..Request::default()
    };
    let bad = i64::from(libc::EBADF);
    assert_eq!(child.ask(&write, &input).0, -bad);
    let read = Request {
        flags: OUT_BY_RESULT,
        nr: libc::SYS_read as u64,
        args: [from, place, 5, 0, 0, 0],
        out_ptr: place,
        out_max: 5,
        mask: place + 16,
        ..Request::default()
    };
    assert_eq!(child.ask(&read, &[]), (0, vec![]), "nobody writes any more");
    let flags = read.flags | LIST;
    let listed = Request { flags, ..read };
    assert_eq!(child.ask(&listed, &input), (0, vec![]));
    assert_eq!(child.end(), CAME_BACK);
}

#[test]
fn input_and_output_of_all_sizes_arrive_wherever_they_go() {
    let mut child = start();
    let bytes: Vec<u8> = (0..STAGING_SIZE as usize - REQUEST_LEN)
        .map(|at| (at * 7 + at / 251) as u8)
        .collect();
    for len in [1, 4095, 4096, 4097, 70_000, bytes.len()] {
        for place in [
            0,
            BASE + INLINE_IN,
            BASE + INLINE_IN + 100,
            BASE + STAGING + 0x1000,
        ] {
            let len = len.min((BASE + STUB_SIZE).saturating_sub(place) as usize);
            let out_ptr = if place == 0 { BASE + INLINE_IN } else { place };
            let request = Request {
                flags: NO_CALL,
                in_ptr: place,
                out_ptr,
                out_fixed: len as u64,
                ..Request::default()
            };
            let (value, out) = child.ask(&request, &bytes[..len]);
            assert!(
                value == 0 && out == bytes[..len],
                "{len} bytes at {place:#x}"
            );
        }
    }
    assert_eq!(child.end(), CAME_BACK);
}

#[test]
fn a_request_in_pieces_is_put_together() {
    let mut child = start();
    let request = Request {
        nr: libc::SYS_getpid as u64,
        in_len: 3,
        ..Request::default()
    };
    let bytes = [&request.encode()[..], b"abc"].concat();
    for piece in bytes.chunks(50) {
        child.write(piece);
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    assert_eq!(child.frame().0.value, i64::from(child.pid));
    assert_eq!(child.end(), CAME_BACK);
}

#[test]
fn output_that_is_not_there_does_not_break_the_stream() {
    let mut child = start();
    let page = BASE + INLINE_IN + 0x8000;
    child.ask(
        &Request {
            flags: NO_CALL,
            in_ptr: page,
            ..Request::default()
        },
        &[5; 0x3000],
    );
    assert_eq!(
        child.call(libc::SYS_mprotect, [page + 0x1000, 0x1000, 0, 0, 0, 0]),
        0
    );
    let request = Request {
        flags: NO_CALL,
        out_ptr: page + 16,
        out_fixed: 0x3000 - 16,
        ..Request::default()
    };
    let (_, out) = child.ask(&request, &[]);
    assert!(
        out[..0x1000 - 16]
            .iter()
            .chain(&out[0x2000 - 16..])
            .all(|byte| *byte == 5)
    );
    assert_eq!(child.call(libc::SYS_getpid, [0; 6]), i64::from(child.pid));
    assert_eq!(child.end(), CAME_BACK);
}

#[test]
fn the_end_of_the_channel_kills_after_a_programs_call() {
    let mut child = start_with(
        Data::new(FD)
            .rollback(BASE + FRAME)
            .lost("its memory is lost\n"),
    );
    child.ask(
        &Request {
            flags: PROGRAM,
            nr: libc::SYS_getpid as u64,
            ..Request::default()
        },
        &[],
    );
    let mut stderr = child.take_stderr();
    assert_eq!(child.end(), libc::SIGKILL);
    let mut said = String::new();
    std::io::Read::read_to_string(&mut stderr, &mut said).unwrap();
    assert_eq!(said, "its memory is lost\n");
}

/// By the list of calls for that; a process that does not come back makes none of them.
#[test]
fn what_was_changed_is_put_back_on_the_way_back_alone() {
    const TEXT: usize = 2048;
    for comes_back in [true, false] {
        let mut child = start();
        let map = [
            0,
            UNDO_LEN,
            3,
            (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64,
            u64::MAX,
            0,
        ];
        let place = child.call(libc::SYS_mmap, map) as u64;
        let mut bytes = vec![0xff; UNDO_LEN as usize];
        let mut put = |at: usize, word: u64| bytes[at..at + 8].copy_from_slice(&word.to_le_bytes());
        let calls = [place + TEXT as u64, place + TEXT as u64 + 3];
        for (call, text) in calls.into_iter().enumerate() {
            let write = [libc::SYS_write as u64, 2, text, 3];
            for (at, word) in write.into_iter().enumerate() {
                put(call * LISTED_LEN + at * 8, word);
            }
        }
        bytes[TEXT..TEXT + 6].copy_from_slice(b"onetwo");
        for (at, with) in [(place, bytes), (BASE + UNDO, place.to_le_bytes().to_vec())] {
            let input = Request {
                flags: NO_CALL,
                in_ptr: at,
                ..Request::default()
            };
            child.ask(&input, &with);
        }
        if !comes_back {
            let commit = Request {
                flags: COMMIT | NO_CALL,
                ..Request::default()
            };
            child.ask(&commit, &[]);
        }
        let mut stderr = child.take_stderr();
        assert_eq!(child.end() == CAME_BACK, comes_back);
        let mut said = String::new();
        std::io::Read::read_to_string(&mut stderr, &mut said).unwrap();
        assert_eq!(said, if comes_back { "onetwo" } else { "" });
    }
}

#[test]
fn a_stub_connects_and_greets_or_goes_back() {
    crate::sys::trial::own_files();
    let name = format!("mos-stub-test-{}", std::process::id());
    let listener =
        UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    let data = Data::new(SPARE - 1)
        .connect_abstract(&name)
        .greeting(b"good day")
        .rollback(BASE + FRAME);
    let mut child = start_with(data);
    child.stream = listener.accept().unwrap().0;
    let mut greeting = [0; 8];
    std::io::Read::read_exact(&mut child.stream, &mut greeting).unwrap();
    assert_eq!(&greeting, b"good day");
    assert_eq!(
        child.call(
            libc::SYS_fcntl,
            [SPARE as u64 - 1, libc::F_GETFD as u64, 0, 0, 0, 0]
        ),
        1
    );
    drop(listener);
    assert_eq!(child.end(), CAME_BACK);
    let child = start_with(
        Data::new(SPARE - 1)
            .connect_abstract(&name)
            .rollback(BASE + FRAME),
    );
    assert_eq!(child.end(), CAME_BACK);
}

#[test]
fn an_interrupted_call_is_aborted_and_a_finished_one_is_not() {
    let end = BASE + CALL_END;
    for result in [-512i64, -513, -514, -516, -4] {
        assert_eq!(
            after_interrupt(end, result as u64, 0, BASE),
            Some((INTERRUPTED as u64, u64::MAX))
        );
    }
    assert_eq!(after_interrupt(end, 5, 0, BASE), None);
    assert_eq!(after_interrupt(end, -4i64 as u64, u64::MAX, BASE), None);
    assert_eq!(after_interrupt(end + 2, -512i64 as u64, 45, BASE), None);
}

#[test]
fn a_former_owner_gets_the_deputy_back_until_the_new_one_is_final() {
    for last in ["falls back", "is final", "goes home"] {
        let mut child = start();
        let commit = Request {
            flags: COMMIT | NO_CALL,
            ..Request::default()
        };
        assert_eq!(child.ask(&commit, &[]).0, 0);
        // The former owner's channel is kept under a second number, and the other descriptor becomes the channel.
        let kept = child.call(libc::SYS_dup, [FD as u64, 0, 0, 0, 0, 0]);
        set_spare(&mut child, kept as u32, SPARE as u32 + 1);
        let switch = [SPARE as u64, FD as u64, libc::O_CLOEXEC as u64, 0, 0, 0];
        let switch = Request {
            nr: libc::SYS_dup3 as u64,
            args: switch,
            ..Request::default()
        };
        child.send(&switch, &[]);
        let new = child.spare.take().unwrap();
        let former = std::mem::replace(&mut child.stream, new);
        assert_eq!(child.frame().0.value, i64::from(FD));
        match last {
            "falls back" => {
                // In the middle of a request.
                child.write(&[0; 50]);
                child.stream = former;
                assert_eq!(child.frame().0.value, FELL_BACK);
                assert_eq!(child.call(libc::SYS_getpid, [0; 6]), i64::from(child.pid));
                for closed in [kept as u64, SPARE as u64] {
                    assert_eq!(child.call(libc::SYS_close, [closed, 0, 0, 0, 0, 0]), -9);
                }
            }
            "is final" => {
                set_spare(&mut child, 0, 0);
                child.call(libc::SYS_close, [kept as u64, 0, 0, 0, 0, 0]);
                child.call(libc::SYS_close, [SPARE as u64, 0, 0, 0, 0, 0]);
                assert_eq!((&former).read(&mut [0; 16]).unwrap(), 0);
            }
            _ => {
                land(&mut child, BASE + FRAME);
                assert_eq!(child.end(), CAME_BACK);
                assert_eq!((&former).read(&mut [0; 16]).unwrap(), 0);
                continue;
            }
        }
        assert_eq!(child.end() & 0x7f, libc::SIGKILL);
    }
}

/// The end of the channel then leads home, by the frame at `frame`.
fn land(child: &mut Child, frame: u64) {
    let way = Request {
        flags: NO_CALL,
        in_ptr: BASE + super::LANDING,
        ..Request::default()
    };
    assert_eq!(child.ask(&way, &landing(frame, 1)).0, 0);
    let decide = Request {
        flags: SETTLE | NO_CALL,
        args: [u64::from(AT_HOME), 0, 0, 0, 0, 0],
        ..Request::default()
    };
    assert_eq!(child.ask(&decide, &[]).0, 0);
}

/// `opened`: one more than the descriptor.
fn set_spare(child: &mut Child, number: u32, opened: u32) {
    let request = Request {
        flags: NO_CALL,
        in_ptr: BASE + super::SPARE,
        ..Request::default()
    };
    let words = [number.to_le_bytes(), opened.to_le_bytes()].concat();
    assert_eq!(child.ask(&request, &words).0, 0);
}

/// Puts two areas of a child aside, of which one cannot be: gives their addresses, and that of the first's new place.
fn put_aside(child: &mut Child) -> [u64; 3] {
    let map = |child: &mut Child, at: u64, len: u64| {
        let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
        let flags = flags | if at == 0 { 0 } else { libc::MAP_FIXED as u64 };
        child.call(libc::SYS_mmap, [at, len, 3, flags, u64::MAX, 0]) as u64
    };
    let (first, second) = (map(child, 0, 0x2000), map(child, 0, 0x1000));
    let write = Request {
        flags: NO_CALL,
        in_ptr: first + 0x1000,
        ..Request::default()
    };
    child.ask(&write, b"mine");
    let place = map(child, BASE + ASIDE, ASIDE_LIST);
    let ranges = [(first, first + 0x2000), (second, second + 0x1000)];
    let mut list = aside::list(BASE, &ranges).unwrap();
    let target = u64::from_le_bytes(list[40..48].try_into().unwrap());
    // Not a page's address.
    list[LISTED_LEN + 8] = 1;
    for (to, bytes) in [
        (place, &list[..]),
        (BASE + ASIDE_AT, &place.to_le_bytes()[..]),
    ] {
        let write = Request {
            in_ptr: to,
            ..write.clone()
        };
        child.ask(&write, bytes);
    }
    let calls = Request {
        flags: NO_CALL | LIST,
        in_ptr: place,
        ..Request::default()
    };
    assert_eq!(child.ask(&calls, &[]).0, 0);
    assert_eq!(read(child, first + 0x1000), [0; 4]);
    assert_eq!(read(child, target + 0x1000), *b"mine");
    [first, second, target]
}

fn read(child: &mut Child, at: u64) -> Vec<u8> {
    let request = Request {
        flags: NO_CALL,
        out_ptr: at,
        out_fixed: 4,
        ..Request::default()
    };
    child.ask(&request, &[]).1
}

#[test]
fn memory_that_was_put_aside_comes_back() {
    let mut child = start();
    let [first, second, target] = put_aside(&mut child);
    let back = Request {
        flags: NO_CALL | PUT_BACK,
        ..Request::default()
    };
    for _ in 0..2 {
        assert_eq!(child.ask(&back, &[]), (0, vec![]));
        assert_eq!(read(&mut child, first + 0x1000), *b"mine");
        assert_eq!(read(&mut child, second), [0; 4]);
    }
    for gone in [target, BASE + ASIDE] {
        let unmapped = child.call(libc::SYS_msync, [gone, 0x1000, 0, 0, 0, 0]);
        assert_eq!(unmapped, -i64::from(libc::ENOMEM));
    }
    assert_eq!(child.end(), CAME_BACK);
}

#[test]
fn a_list_of_too_much_is_refused() {
    assert!(aside::list(BASE, &[(0, 1 << 30)]).is_some());
    assert!(aside::list(BASE, &[(0, ROOM)]).is_none());
    assert!(aside::list(BASE, &vec![(0, 0x1000); ASIDE_LIST as usize / LISTED_LEN]).is_none());
}
