//! `mos bench`: the choice of benchmarks by name.

use mos::sys::spawn::fresh;

use crate::support::MOS;
use crate::support::Scratch;
use crate::support::fixtures::bench::LIMIT;
use crate::support::process;

#[test]
fn only_what_is_named_is_measured_and_shown() {
    let temp = Scratch::new("bench-names");
    let bench = |args: &[&str]| {
        let mut command = fresh(MOS);
        command.arg("bench").args(args).env("TMPDIR", temp.path());
        process::run(command, LIMIT)
    };
    let out = bench(&["--quick", "binary", "memory"]);
    let text = String::from_utf8_lossy(&out.stdout).to_string();
    let names: Vec<&str> = text
        .lines()
        .skip(2)
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    assert_eq!(names, ["memory", "binary"], "{text}");
    let out = bench(&["no-such-figure"]);
    assert_eq!(out.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&out.stderr).contains("no-such-figure"));
}
