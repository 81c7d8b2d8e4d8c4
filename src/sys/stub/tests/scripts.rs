use std::os::fd::AsFd;

use super::child::{BASE, Child, FD, start};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::script::{Arg, Script, Step};
use crate::sys::abi;
use crate::sys::stub::script::Test;

const PATH: &str = "/proc/self/exe";

fn deputy(child: &Child) -> Deputy {
    Deputy::new(child.stream.as_fd().try_clone_to_owned().unwrap(), BASE, FD)
}

fn opening() -> Script {
    let mut script = Script::default();
    let path = script.input(PATH.as_bytes());
    script.open(abi::SYS_OPEN, &[path]);
    script
}

fn read(script: &mut Script, len: usize) -> Step {
    let args = [Arg::Opened, Arg::Counted(len), Arg::Word(len as u64)];
    script.call(abi::SYS_PREAD64, &args)
}

#[test]
fn an_output_is_sent_unless_every_byte_is_as_expected() {
    let child = start();
    let (mut deputy, mut contents) = (deputy(&child), vec![0; 70_001]);
    std::io::Read::read_exact(&mut std::fs::File::open(PATH).unwrap(), &mut contents).unwrap();
    for len in [1, 255, 256, 257, 512, contents.len()] {
        let (mut script, data) = (opening(), &contents[..len]);
        let mut expect = |output: &[u8]| {
            let step = read(&mut script, len);
            script.expect(step, output);
            step
        };
        let (same, mut others) = (expect(data), vec![expect(&[data, &[0]].concat())]);
        for index in (0..len).step_by(if len > 512 { len / 2 } else { 1 }) {
            let mut other = data.to_vec();
            other[index] ^= 1 << (index % 7);
            others.push(expect(&other));
        }
        let results = deputy.run(script, None).unwrap();
        assert_eq!(
            (results.value(same), results.sent(same)),
            (Some(len as i64), None)
        );
        assert!(others.iter().all(|step| results.sent(*step) == Some(data)));
    }
    drop(deputy);
    child.end();
}

#[test]
fn tests_and_a_full_buffer_skip_syscalls() {
    let (child, mut script) = (start(), opening());
    let mut passes = |len, test| {
        let step = read(&mut script, len);
        script.expect(step, b"\x7fELF");
        let test = script.require(test);
        let step = script.call(abi::SYS_GETPID, &[]);
        script.resume(test);
        step
    };
    let steps = [
        (passes(4, Test::UNCHANGED), true),
        (passes(5, Test::UNCHANGED), false),
        (passes(4, Test::equals(1, 0xff, b'E'.into())), true),
        (passes(4, Test::equals(1, 0xff, b'F'.into())), false),
        (passes(1, Test::differs(0, 0)), true),
        (passes(0, Test::differs(0, 0)), false),
        (read(&mut script, 300_000), true),
        (read(&mut script, 300_000), false),
        (read(&mut script, 1), false),
    ];
    let results = deputy(&child).run(script, None).unwrap();
    for (step, runs) in steps {
        assert_eq!(results.value(step).is_some(), runs, "{step:?}");
    }
    child.end();
}
