//! Programs that move between two virtual machines, by emulation: unlike kernels and processors, whose programs they are, and what the kernels
//! let users do. What it needs is not everywhere: qemu, a static busybox, cpio, and kernels with their modules, unpacked to directories of
//! `target/kernels` (or MOS_KERNELS) by `.ci/fetch-kernels`.
//!
//! `MOS_KERNELS_ALL=1` tries all of them with each other, which takes half an hour.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mos::sys::spawn::fresh;

use crate::support::Scratch;
use crate::support::compile;
use crate::support::guests::Guest;
use crate::support::process;
use crate::support::require;

/// Emulation on a busy machine takes its time.
const LIMIT: Duration = Duration::from_secs(900);

const PROGRAMS: [&str; 5] = ["monotonic", "frames", "signest", "rseq", "closed"];

/// Processors of the two machines: the second has more, and more register state.
const PROCESSORS: [&str; 2] = ["Haswell-noTSX", "max"];

/// What a machine is for; `.ci/fetch-kernels` brings one of each.
const SERIES: [&str; 3] = ["6.1.", "6.12.", "newest"];

/// Whose programs move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    Root,
    /// A user, in root's cluster.
    User,
    /// A user, in his own.
    Own,
}

/// What is tried: series of home's kernel and the other's, whose programs, what `kernel.yama.ptrace_scope` is, and what else both kernels are
/// told.
type Setting = (usize, usize, Who, u32, &'static str);

/// Those that are always tried: each kernel is a home once.
const SOME: [Setting; 3] = [
    (0, 2, Who::Root, 0, ""),
    (2, 1, Who::Own, 1, NEVER),
    (1, 2, Who::User, 2, PTRACE),
];

const NEVER: &str = "proc_mem.force_override=never";

const PTRACE: &str = "proc_mem.force_override=ptrace";

fn all() -> Vec<Setting> {
    let who = [
        (Who::Root, 0),
        (Who::Root, 2),
        (Who::User, 1),
        (Who::User, 2),
        (Who::Own, 0),
        (Who::Own, 1),
    ];
    let mut all = Vec::new();
    for home in 0..SERIES.len() {
        for other in (0..SERIES.len()).filter(|other| *other != home) {
            for (at, (who, scope)) in who.into_iter().enumerate() {
                let told = ["", PTRACE, NEVER][(at + home + other) % 3];
                all.push((home, other, who, scope, told));
            }
        }
    }
    all
}

/// What both machines run: programs that are moved to and fro.
const SCENARIO: &str = r#"
said() { mosmigrate --wait $1 $2 2>&1 | tr '\n' ' '; }
# The child of a program: what its parent has declared of itself is not said of it.
mosrun sh -c 'sh -c "while :; do :; done" & echo $! >/tmp/child; wait' & p=$!
waitfor test -s /tmp/child
child=$(cat /tmp/child)
waitfor sh -c "mosps | grep -q '^ *$child '"
case $(said $child 2) in *"larger XSAVE area"*) ;; *) fail "a program went where its linker would save too much: $(said $child 2)";; esac
kill $child; wait $p
mosrun --portable sh -c 'sh -c "while :; do :; done" & echo $! >/tmp/other; wait' & p=$!
waitfor test -s /tmp/other
child=$(cat /tmp/other)
waitfor sh -c "mosps | grep -q '^ *$child '"
said=$(said $child 2)
mosps | grep -q "^ *$child .* 2 " || fail "a child does not move: $said"
kill $child; wait $p
for program in PROGRAMS; do
    mosrun --portable /bin/$program /tmp/enough & p=$!
    waitfor sh -c "mosps | grep -q '^ *$p '"
    for node in 2 home; do
        # It may be busy in the kernel for a moment.
        until mosmigrate --wait $p $node >/tmp/said 2>&1; do kill -0 $p || fail "$program: $(cat /tmp/said)"; done
        usleep 20000
    done
    touch /tmp/enough; wait $p || fail "$program: status $?"; rm /tmp/enough
done
"#;

/// What happens where nobody may trace.
const AT_HOME: &str = r#"
mosrun sh -c 'while :; do :; done' & p=$!
waitfor sh -c "mosps | grep '^ *$p ' | grep -q ptrace_scope"
mosmigrate --wait $p 2 2>&1 | grep -q ptrace_scope || fail "it does not say why: $(mosmigrate --wait $p 2 2>&1)"
kill -0 $p || fail "it has not gone on"
kill $p
"#;

/// The directory of an unpacked kernel of each series.
pub fn kernels() -> [Option<PathBuf>; SERIES.len()] {
    SERIES.map(kernel)
}

fn kernel(series: &str) -> Option<PathBuf> {
    let dir = std::env::var_os("MOS_KERNELS").map_or_else(
        || Path::new(env!("CARGO_MANIFEST_DIR")).join("target/kernels"),
        PathBuf::from,
    );
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    found.sort();
    let name = format!("linux-image-{series}");
    let is = |path: &&PathBuf| {
        path.file_name()
            .is_some_and(|file| file.to_string_lossy().starts_with(&name))
    };
    found.iter().rev().find(is).cloned()
}

/// What both machines need to run `scenario`.
fn prepare(scratch: &Path) {
    let bin = scratch.join("bin");
    std::fs::create_dir(&bin).unwrap();
    let stripped = fresh("strip")
        .args(["-o"])
        .arg(bin.join("mos"))
        .arg(env!("CARGO_BIN_EXE_mos"))
        .status();
    assert!(stripped.unwrap().success());
    for name in PROGRAMS {
        std::fs::copy(Guest::new(name, "static").program(), bin.join(name)).unwrap();
    }
}

/// Runs one setting; what its first machine said.
fn run(scratch: &Path, kernels: (&Path, &Path), setting: Setting) -> String {
    let (_, _, who, scope, told) = setting;
    let held = scope == 3 || (scope == 2 && who == Who::Own);
    let text = match held {
        true => AT_HOME.to_owned(),
        false => SCENARIO.replace("PROGRAMS", &PROGRAMS.join(" ")),
    };
    boot(scratch, kernels, (who, scope, told), &text)
}

fn boot(
    scratch: &Path,
    (home, other): (&Path, &Path),
    (who, scope, told): (Who, u32, &str),
    text: &str,
) -> String {
    let scenario = scratch.join("scenario");
    std::fs::write(&scenario, text).unwrap();
    let _ = std::fs::remove_file(scratch.join("cable"));
    let mut bed = fresh("sh");
    bed.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/beds/kernels.sh"))
        .args([scratch, &scenario, home, other])
        .args(PROCESSORS)
        .args([format!("{who:?}").to_lowercase(), scope.to_string()])
        .arg(told);
    let out = process::run(bed, LIMIT);
    let said = std::fs::read_to_string(scratch.join("machine-1")).unwrap_or_default();
    said + &String::from_utf8_lossy(&out.stderr)
}

#[test]
fn programs_move_between_kernels() {
    let settings = match std::env::var_os("MOS_KERNELS_ALL") {
        Some(_) => [
            all(),
            vec![(1, 2, Who::User, 3, ""), (2, 0, Who::Own, 2, "")],
        ]
        .concat(),
        None => SOME.to_vec(),
    };
    try_settings(&settings);
}

/// The pair that CI runs: it needs no kernel from Debian unstable.
#[test]
fn programs_migrate_between_stable_kernels() {
    try_settings(&[(0, 1, Who::User, 1, "")]);
}

/// Linux 5.10 as the home node, and as the remote node.
#[test]
fn programs_migrate_without_killable_notifications() {
    const GUESTS: [&str; 6] = [
        "fork",
        "mapfile",
        "memory",
        "sigflood",
        "sigrestart",
        "threads",
    ];
    const REQUESTS: &str = r#"
cd /tmp
mosrun --portable once 100 2 0 2 || fail "once: status $?"
[ "$(mosrun -C saved once checkpoint)" = "1 2 3 ok once" ] || fail checkpoints
[ "$(mosrun -R saved.2)" = "2 3 ok once" ] || fail restart
[ "$(mosrun --portable -q -2 echo queued)" = queued ] || fail queue
# The target of a batch job needs CLOSE_RANGE_CLOEXEC (Linux 5.11).
[ $other = 5 ] || [ "$(mosrun -E -2 uname -r | cut -c1)" = "$other" ] || fail "batch job"
"#;
    let (Some(old), Some(new)) = (kernel("5.10"), kernel("6.12.")) else {
        return require::skip("kernels 5.10 and 6.12 (.ci/fetch-kernels)");
    };
    if !require::tools(&["qemu-system-x86_64", "busybox", "cpio", "xz"]) {
        return;
    }
    let scratch = Scratch::new("kernels");
    prepare(scratch.path());
    let once = compile::gcc("old_kernel/once.c", &["-static", "-pthread"]);
    let guests = GUESTS.map(|name| Guest::new(name, "static").program());
    for program in guests.iter().chain([&once]) {
        let copy = scratch
            .path()
            .join("bin")
            .join(program.file_name().unwrap());
        std::fs::copy(program, copy).unwrap();
    }
    let scenario = SCENARIO.replace("PROGRAMS", &format!("monotonic {}", GUESTS.join(" ")));
    for (home, other, major) in [(&old, &new, 6), (&new, &old, 5)] {
        let text = format!("other={major}{REQUESTS}{scenario}");
        let said = boot(scratch.path(), (home, other), (Who::User, 1, ""), &text);
        assert!(said.lines().any(|line| line.trim() == "passed"), "{said}");
    }
}

#[test]
fn a_security_label_that_prevents_migration_is_named() {
    if require::tools(&["apparmor_parser"])
        && let Some(mut vm) = crate::encryption::vm(1)
    {
        vm.arg("sh").arg(crate::support::source("beds/labels.sh"));
        vm.args([crate::support::MOS, "apparmor_parser"]);
        assert!(vm.status().unwrap().success());
    }
}

fn try_settings(settings: &[Setting]) {
    if !require::tools(&["qemu-system-x86_64", "busybox", "cpio", "xz"]) {
        return;
    }
    let kernels = kernels();
    let scratch = Scratch::new("kernels");
    prepare(scratch.path());
    let mut failed = Vec::new();
    for &setting in settings {
        let (home, other, ..) = setting;
        let name = format!(
            "Linux {} to {}, {:?}",
            SERIES[home],
            SERIES[other],
            (setting.2, setting.3, setting.4)
        );
        let (Some(home), Some(other)) = (&kernels[home], &kernels[other]) else {
            require::skip(&format!("kernels (.ci/fetch-kernels) for {name}"));
            continue;
        };
        let said = run(scratch.path(), (home, other), setting);
        println!("{name}:\n{said}");
        if !said.lines().any(|line| line.trim() == "passed") {
            failed.push(format!("{name}:\n{said}"));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
