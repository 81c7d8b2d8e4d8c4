//! Properties of the configuration parsers, on random variations of valid files:
//!
//! - A file is parsed, or refused with its name and a faulty or missing line. Nothing panics.
//! - Line endings, a byte-order mark and UTF-16 do not change the result.
//! - What mosconf would write for a parsed value is parsed as that value.

use std::fmt::{Debug, Display};
use std::fs;
use std::path::Path;

use mos::config::{
    self, ConfigError, FreezeConf, Hosts, MaxGuests, MosrunConf, NodeMap, Partner, PrivateConf,
    UserView,
};

use crate::support::Scratch;
use crate::support::random::{self, Random};
use crate::support::spoilt::spoil;

const CASES: usize = 400;
const FIELDS: &str = "0 1 -1 7 0.5 255 65535 65536 4294967295 4294967296 18446744073709551615 1e999 nan inf \
    0.0.0.0 255.255.255.255 192.0.2.9 192.0.2.256 fd00::1 p U O = # / \u{e9} \t \n";

/// Replaces, inserts or removes a few fields.
fn vary(random: &mut Random, valid: &str) -> String {
    let spaced = valid.replace('\n', " \n ");
    let mut fields: Vec<&str> = spaced.split(' ').collect();
    let others: Vec<&str> = FIELDS.split(' ').chain(fields.clone()).collect();
    for _ in 0..=random.below(2) {
        let at = random.below(fields.len() as u64) as usize;
        match random.below(4) {
            0 => fields.insert(at, *random.pick(&others)),
            1 => fields[at] = "",
            _ => fields[at] = *random.pick(&others),
        }
    }
    fields.join(" ")
}

fn encodings(text: &str) -> [Vec<u8>; 3] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [windows.into(), utf16, text.replace('\n', "\r").into()]
}

type Reader<T> = fn(&Path) -> Result<T, ConfigError>;

fn parse<T>(scratch: &Scratch, read: Reader<T>, bytes: &[u8]) -> Result<T, String> {
    let file = scratch.path().join("file");
    fs::write(&file, bytes).unwrap();
    let result = read(&file);
    // Overwriting it instead would wait for the disk on ext4.
    fs::remove_file(&file).unwrap();
    result.map_err(|error| {
        let lines = bytes.split(|byte| b"\r\n".contains(byte)).count();
        assert!(error.file == file && error.line <= lines + 1, "{error}");
        error.to_string()
    })
}

/// Checks the first two properties, and returns the values of the files that were accepted.
fn check<T: Debug + PartialEq>(valid: &str, read: Reader<T>) -> Vec<T> {
    let mut random = Random::new(random::seed());
    let scratch = Scratch::new("config");
    let mut accepted = vec![parse(&scratch, read, valid.as_bytes()).unwrap()];
    for _ in 0..CASES {
        let text = vary(&mut random, valid);
        let result = parse(&scratch, read, text.as_bytes());
        for bytes in encodings(&text) {
            assert_eq!(parse(&scratch, read, &bytes), result, "{text:?}");
        }
        accepted.extend(result);
        accepted.extend(parse(&scratch, read, &spoil(&mut random, valid.as_bytes())));
    }
    assert!(
        (10..2 * CASES).contains(&accepted.len()),
        "the cases are too uniform"
    );
    accepted
}

fn check_with_writer<T: Debug + Display + PartialEq>(valid: &str, read: Reader<T>) {
    let scratch = Scratch::new("config");
    for value in check(valid, read) {
        let text = value.to_string();
        assert_eq!(
            parse(&scratch, read, text.as_bytes()),
            Ok(value),
            "{text:?}"
        );
    }
}

#[test]
fn mosix_map() {
    let valid = "192.0.2.1 10 p\n198.51.100.1 2\n203.0.113.1=192.0.2.1\n";
    check(valid, |file| NodeMap::read(file, &Hosts::default()));
}

#[test]
fn userview_map() {
    check_with_writer("1 192.0.2.1 10\n20 198.51.100.1 2\n", |file| {
        UserView::read(file, &Hosts::default())
    });
}

#[test]
fn partners() {
    check("Lab\n50 1 1\n198.51.100.1 20 1 1 0\n", |file| {
        Partner::read_all(file.parent().unwrap(), &Hosts::default())
    });
}

#[test]
fn freeze_conf() {
    check_with_writer(
        "1 1 6 4 0 -1 1 -1 20 0\n/freeze 2\nU 1234\n",
        FreezeConf::read,
    );
}

#[test]
fn private_conf() {
    check_with_writer("O /private 5120\nCG /guests 1024\n", PrivateConf::read);
}

#[test]
fn mosrun_conf() {
    check_with_writer(
        "best force\nunsupported w\nmemory required\nportable yes\nlearn no\n",
        MosrunConf::read,
    );
}

#[test]
fn files_of_numbers() {
    check_with_writer("0 5\n", MaxGuests::read);
    check("tcp 25300\nudp 25300\n", config::read_ports);
    check("12000\n", config::read_speed);
    check("30\n", config::read_retainpri);
}
