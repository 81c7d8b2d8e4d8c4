use std::io::Write;

use super::growing::Growing;
use super::put::{Earlier, Intake};
use super::take::{Files, Outlet};
use super::*;
use crate::image::format::pages::{Got, Piece, receive};
use crate::sys::unix::memfd;

const BASE: u64 = 0x7000_0000;

/// So many pages from a number on, each full of its value; or without contents.
enum Part {
    Full(u64, Vec<u8>),
    Zeros(u64, u64),
    Kept(u64, u64),
}

/// One round, as it is sent.
fn round(parts: &[Part]) -> Vec<u8> {
    let (mut table, mut contents) = (Vec::new(), Vec::new());
    for part in parts {
        let (first, pages, zero, kept) = match part {
            Part::Full(first, values) => {
                let pages = values.iter().flat_map(|value| [*value; PAGE as usize]);
                contents.extend(pages);
                (first, values.len() as u64, false, false)
            }
            Part::Zeros(first, pages) => (first, *pages, true, false),
            Part::Kept(first, pages) => (first, *pages, false, true),
        };
        let piece = Piece {
            addr: BASE + first * PAGE,
            len: (pages * PAGE) as u32,
            zero,
            kept,
            ..Piece::default()
        };
        table.extend(piece.encode());
    }
    let head = [parts.len() as u32, contents.len() as u32];
    let head = head.iter().flat_map(|word| word.to_le_bytes());
    head.chain(table).chain(contents).chain([0; 8]).collect()
}

/// The file of these rounds, and where it has what.
fn written(rounds: &[Vec<u8>], earlier: Option<Earlier>) -> (File, Table) {
    let file = memfd(c"depot").unwrap();
    let mut growing = Growing::new(&file).unwrap();
    let mut intake = Intake::new(earlier);
    for round in rounds {
        // Whatever the pieces in which it comes.
        let (head, rest) = round.split_at(3);
        intake.through(&mut growing).write_all(head).unwrap();
        intake.through(&mut growing).write_all(rest).unwrap();
    }
    intake.end_last();
    growing.settle().unwrap();
    let mut text = Vec::new();
    intake.table.write(&mut text).unwrap();
    (file, Table::read(&mut &text[..]).unwrap())
}

/// The first byte of each page that comes out, by its number.
fn read(table: &Table, own: &File, earlier: Option<&File>) -> io::Result<Vec<(u64, u8)>> {
    let copy = |file: &File| file.try_clone().unwrap();
    let files = Files {
        own: copy(own),
        earlier: earlier.map(|file| ("before".to_owned(), copy(file))),
    };
    let mut found = Vec::new();
    receive(&mut Outlet::new(table, files), &mut |addr, got| {
        if let Got::Contents(bytes) = got {
            let pages = (addr - BASE) / PAGE..;
            let firsts = bytes.chunks(PAGE as usize).map(|page| page[0]);
            found.extend(pages.zip(firsts));
        }
        Ok(())
    })?;
    Ok(found)
}

#[test]
fn each_page_is_there_once_as_it_came_last() {
    let rounds = [
        round(&[Part::Full(0, vec![1, 2, 3, 4]), Part::Full(9, vec![9])]),
        round(&[Part::Full(2, vec![5]), Part::Zeros(3, 1)]),
        round(&[Part::Full(1, vec![6]), Part::Kept(0, 1), Part::Kept(2, 4)]),
    ];
    let (file, table) = written(&rounds, None);
    let found = read(&table, &file, None).unwrap();
    assert_eq!(found, [(0, 1), (1, 6), (2, 5)]);
    assert_eq!(file.metadata().unwrap().len(), 5 * PAGE);
    assert_eq!(
        table.runs().count(),
        1,
        "what came again is no run of its own"
    );
}

#[test]
fn what_is_the_same_is_not_written_again() {
    let first = round(&[Part::Full(0, (1..=100).collect())]);
    let (before, table) = written(&[first], None);
    let mut now: Vec<u8> = (1..=100).collect();
    now[50] = 0xff;
    let rounds = [
        round(&[Part::Full(0, now)]),
        round(&[
            Part::Kept(0, 7),
            Part::Full(7, vec![0xee]),
            Part::Kept(8, 92),
        ]),
    ];
    let earlier = Earlier {
        file: before.try_clone().unwrap(),
        table,
    };
    let (file, table) = written(&rounds, Some(earlier));
    assert_eq!(file.metadata().unwrap().len(), 2 * PAGE);
    let wanted = (0..100).map(|page| match page {
        7 => (page, 0xee),
        50 => (page, 0xff),
        _ => (page, page as u8 + 1),
    });
    let found = read(&table, &file, Some(&before)).unwrap();
    assert_eq!(found, wanted.collect::<Vec<_>>());
    before.write_all_at(b"x", 60 * PAGE).unwrap();
    let why = read(&table, &file, Some(&before)).unwrap_err();
    assert!(
        why.to_string().contains("earlier checkpoint before"),
        "{why}"
    );
}

#[test]
fn tables_that_cannot_be_are_refused() {
    let run = |addr: u64, pages: u32, file: u32| {
        let head = [addr.to_le_bytes(), [0; 8]].concat();
        let words = [pages, file].map(u32::to_le_bytes).concat();
        [head, words, vec![0; pages as usize * 4]].concat()
    };
    let read = |parts: &[Vec<u8>]| Table::read(&mut &parts.concat()[..]).is_ok();
    let end = || vec![0; HEAD];
    assert!(read(&[run(4096, 2, 0), run(3 * 4096, 1, 1), end()]));
    assert!(!read(&[run(4096, 2, 0), run(2 * 4096, 1, 0), end()]));
    assert!(!read(&[run(4095, 1, 0), end()]));
    assert!(!read(&[run(4096, 1, 2), end()]));
    assert!(!read(&[run(4096, 513, 0), end()]));
    assert!(!read(&[run(u64::MAX - 4095, 1, 0), end()]));
    assert!(!read(&[run(4096, 1, 0)]));
}
