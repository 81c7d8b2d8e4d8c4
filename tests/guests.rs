//! Small programs, each with one area of the kernel's interface: what they print and how they end is the same natively, under
//! mosrun at home, and while they are moved about all the time.

#[path = "support/guests.rs"]
#[allow(dead_code, reason = "each test uses a part of the support")]
mod guests;

use std::process::Output;
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use mos::sys::spawn::fresh;

use guests::Guest;

const LIMIT: Duration = Duration::from_secs(180);

/// What each guest does natively, for all that it is compared with.
static NATIVE: LazyLock<Vec<OnceLock<Output>>> =
    LazyLock::new(|| guests::all().iter().map(|_| OnceLock::new()).collect());

fn natively(guest: &Guest) -> &'static Output {
    let at = guests::all()
        .iter()
        .position(|other| other.name == guest.name);
    NATIVE[at.expect("it is one of them")].get_or_init(|| {
        let mut command = fresh(&guest.program);
        command.arg("0.2");
        guests::run(command, LIMIT)
    })
}

fn text(output: &Output) -> String {
    format!(
        "{}\n--- output\n{}\n--- errors\n{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// One test at a time: guests measure time, and two at once are as many as a small machine can take.
static TURN: Mutex<()> = Mutex::new(());

fn turn() -> MutexGuard<'static, ()> {
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn every_guest_is_right_natively() {
    let _turn = turn();
    let mut wrong = Vec::new();
    for guest in guests::all() {
        let output = natively(guest);
        let last = String::from_utf8_lossy(&output.stdout)
            .trim_end()
            .to_string();
        let good = output.status.success() && last.lines().last().unwrap_or("").starts_with("ok ");
        if !good || !output.stderr.is_empty() {
            wrong.push(format!("{}: {}", guest.name, text(output)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Guests that find a fault under shake that is not put right yet, and which. They are run and reported all the same; an entry
/// goes with its fault, and this list is to be empty.
const KNOWN: &[(&str, &str)] = &[];

/// How often processes are moved, in milliseconds; MOS_SHAKE sets others.
fn shakes() -> Vec<String> {
    let chosen = std::env::var("MOS_SHAKE").unwrap_or_else(|_| "50".into());
    chosen
        .split([' ', ','])
        .filter(|ms| !ms.is_empty())
        .map(str::to_string)
        .collect()
}

/// Has their memory come when processes run elsewhere: of large ones after rounds.
const LATE: &[(&str, &str)] = &[("MOS_LATE", "always")];
/// Guests that look at all of their memory.
const KNOW_THEIR_MEMORY: &[&str] = &["itself", "late", "live", "memory", "remaps", "stamps"];

/// Has small processes run on, too, while they are moved.
const LIVE: &[(&str, &str)] = &[("MOS_LIVE_FROM", "0")];
/// Guests whose stubs are made in another way.
const HAVE_OTHER_STUBS: &[&str] = &["fixedcode"];

/// Runs the guest under mosrun in a playground of its own, with these variables; shaken if `ms` says how often.
fn moved(guest: &Guest, ms: Option<&str>, variables: &[(&str, &str)]) -> Output {
    let mut command = fresh(env!("CARGO_BIN_EXE_mos"));
    command.envs(variables.iter().copied());
    command.args(["playground", "-n", "3"]);
    if let Some(ms) = ms {
        command.args(["--shake", ms]);
    }
    command.args(["--", "mosrun"]);
    command.arg(&guest.program).arg("0.6");
    guests::run(command, LIMIT)
}

/// What differs from the native run, in words: so few that a log which is cut short still has them.
fn difference(native: &Output, other: &Output) -> Option<String> {
    let same = native.status == other.status
        && native.stdout == other.stdout
        && native.stderr == other.stderr;
    let pairs = native
        .stdout
        .split(is_line_end)
        .zip(other.stdout.split(is_line_end));
    let alike = pairs.take_while(|(one, other)| one == other).count();
    let from_there = |output: &Output| {
        let lines = output
            .stdout
            .split(is_line_end)
            .skip(alike.saturating_sub(3));
        let stdout = lines.take(10).collect::<Vec<_>>().join(&b'\n');
        text(&Output {
            stdout,
            ..output.clone()
        })
    };
    (!same).then(|| format!("{}\nnatively: {}", from_there(other), from_there(native)))
}

fn is_line_end(byte: &u8) -> bool {
    *byte == b'\n'
}

fn compare_all(ms: Option<&str>) {
    let all = guests::all().iter().collect();
    compare(all, ms, &[]);
}

/// Runs guests in this way, two at a time, and collects what differs from the native run.
fn compare(guests: Vec<&Guest>, ms: Option<&str>, variables: &[(&str, &str)]) {
    let _turn = turn();
    let next = std::sync::atomic::AtomicUsize::new(0);
    let wrong = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    let Some(guest) = guests.get(at) else {
                        break;
                    };
                    let differs = difference(natively(guest), &moved(guest, ms, variables));
                    let known = KNOWN.iter().filter(|_| ms.is_some()).find(|(name, _)| {
                        guest
                            .name
                            .strip_prefix(name)
                            .is_some_and(|rest| rest.starts_with('-'))
                    });
                    match (differs, known) {
                        (Some(_), Some((_, what))) => println!("{}: known: {what}", guest.name),
                        (Some(how), None) => {
                            wrong.lock().unwrap().push(format!("{}: {how}", guest.name))
                        }
                        (None, Some(_)) => println!("{}: is right now", guest.name),
                        (None, None) => {}
                    }
                }
            });
        }
    });
    let wrong = wrong.into_inner().unwrap();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn guests_do_the_same_at_home_under_mosrun() {
    compare_all(None);
}

#[test]
fn guests_do_the_same_while_they_are_moved_about() {
    for ms in shakes() {
        compare_all(Some(&ms));
    }
}

#[test]
fn guests_find_all_memory_that_comes_late() {
    compare_some(KNOW_THEIR_MEMORY, LATE);
}

#[test]
fn guests_with_other_stubs_run_on_while_they_are_moved() {
    compare_some(HAVE_OTHER_STUBS, LIVE);
}

/// Moves guests of these names about, with these variables.
fn compare_some(names: &[&str], variables: &[(&str, &str)]) {
    let is_one = |guest: &&Guest| {
        let name = guest.name.split('-').next().unwrap_or_default();
        names.contains(&name)
    };
    for ms in shakes() {
        let guests = guests::all().iter().filter(is_one).collect();
        compare(guests, Some(&ms), variables);
    }
}
