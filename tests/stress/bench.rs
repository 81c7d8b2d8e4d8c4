//! `mos bench` takes every figure and reports it in RON. Speed is not tested.

use mos::sys::spawn::fresh;
use serde::Deserialize;

use crate::support::MOS;
use crate::support::Scratch;
use crate::support::fixtures::bench::LIMIT;
use crate::support::process;

#[derive(Deserialize)]
struct Findings {
    figures: Vec<Figure>,
    failed: Vec<(String, String)>,
    skipped: Vec<(String, String)>,
}

#[derive(Deserialize)]
struct Figure {
    name: String,
    value: f64,
    low: f64,
    high: f64,
    ours: f64,
    theirs: Option<f64>,
    against: String,
    curve: Vec<f64>,
}

const NAMES: [&str; 74] = [
    "getppid",
    "read",
    "write",
    "open",
    "clock",
    "getrusage",
    "away-clock",
    "away-getrusage",
    "paced",
    "away-getppid",
    "away-read",
    "away-write",
    "messages",
    "messages-stream",
    "shortcut",
    "shortcut-stream",
    "homeward",
    "homeward-stream",
    "scratch",
    "migrate",
    "return",
    "link",
    "freeze",
    "freeze-1g",
    "freeze-8g",
    "freeze-criu",
    "storm",
    "return-bytes",
    "checkpoint",
    "checkpoint-pause",
    "checkpoint-criu",
    "checkpoint-again",
    "restart",
    "threads",
    "small",
    "small-return",
    "away-fork",
    "away-true",
    "away-configure",
    "away-libraries",
    "start",
    "batch-start",
    "batch-grep",
    "batch-output",
    "makespan",
    "jobs-long",
    "jobs-short",
    "jobs-parallel",
    "jobs-scripts",
    "jobs-whole",
    "jobs-make",
    "jobs-distcc",
    "jobs-ninja",
    "jobs-cargo",
    "jobs-workflow",
    "jobs-r",
    "jobs-perl",
    "jobs-true",
    "mospipe",
    "pipeline",
    "mpi-openmpi",
    "mpi-mpich",
    "queue",
    "memory",
    "idle",
    "crowd-memory",
    "crowd",
    "queued",
    "queued-batch",
    "queued-slurm",
    "queued-lines",
    "queued-waiting",
    "queued-history",
    "binary",
];

#[test]
fn every_figure_is_taken_and_can_be_read() {
    let temp = Scratch::new("bench");
    let mut command = fresh(MOS);
    command
        .args(["bench", "--quick", "--ron"])
        .env("TMPDIR", temp.path());
    let out = process::run(command, LIMIT);
    let errors = String::from_utf8_lossy(&out.stderr);
    assert_eq!(out.status.code(), Some(0), "{errors}");
    let text = String::from_utf8(out.stdout).unwrap();
    let found: Findings = ron::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
    assert_eq!(found.failed, []);
    let mut names: Vec<&str> = found
        .figures
        .iter()
        .map(|figure| figure.name.as_str())
        .collect();
    names.dedup();
    // Eight lines for each of two sizes and two kinds of job, and four for tasks.
    assert_eq!(
        names
            .extract_if(.., |name| name.starts_with("scale-"))
            .count(),
        36
    );
    // Not every machine has the namespaces for one of them, or the other program, or two CPUs.
    let skipped = |name: &str| found.skipped.iter().any(|(other, _)| other == name);
    assert!(
        found
            .skipped
            .iter()
            .all(|(name, _)| name.starts_with("jobs-")
                || [
                    "link",
                    "batch-start",
                    "freeze-criu",
                    "checkpoint-criu",
                    "away-configure",
                    "away-libraries",
                    "mospipe",
                    "pipeline",
                    "mpi-openmpi",
                    "mpi-mpich",
                    "queued",
                    "queued-batch",
                    "queued-slurm",
                    "queue"
                ]
                .contains(&name.as_str())),
        "{:?}",
        found.skipped
    );
    let taken: Vec<&str> = NAMES.into_iter().filter(|name| !skipped(name)).collect();
    assert_eq!(names, taken);
    for figure in &found.figures {
        let name = &figure.name;
        assert_eq!(figure.curve.len() > 3, name == "storm", "{name}");
        assert!(
            figure.low <= figure.value && figure.value <= figure.high,
            "{name}"
        );
        assert!(figure.ours >= 0.0 && figure.ours.is_finite(), "{name}");
        assert_eq!(
            figure.theirs.is_some(),
            !figure.against.is_empty(),
            "{name}"
        );
    }
    assert!(
        std::fs::read_dir(temp.path()).unwrap().next().is_none(),
        "it left files"
    );
}
