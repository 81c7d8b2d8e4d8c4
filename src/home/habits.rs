//! What programs have used before, by their names: it says what they will use.
//!
//! A user's file has a line for each: seconds, calls and bytes with commas between them (the last two may be missing), a blank, the name.
//! Whoever writes it adds what he has learnt to what others have written meanwhile.

use std::collections::HashMap;
use std::fmt::Write;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use serde::Serialize;

use crate::sys::unix;

/// So many names are kept at most: of more, those that have not been used for the longest time are forgotten.
const MOST: usize = 4096;
/// Longer names are in no file, which so stays short enough to be read.
const LONGEST_NAME: usize = 900;
/// No figure of a run is greater.
const GREATEST: f64 = 1e15;
/// Weight of the last run.
const LAST: f64 = 0.3;
/// Seconds of processor time from which on a program may gain elsewhere.
pub const WORTHWHILE: f64 = 0.03;
/// The same of all commands of a script, which the kernel counts in hundredths of a second.
pub const WHOLE: f64 = 0.1;
/// Seconds that the kernel takes for a call that it does not count, such as `stat`.
pub const A_CALL: f64 = 5e-6;
/// What is added to a script's name for its commands, if these are too short to be placed one by one.
const COMMANDS: &[u8] = b" (commands)";
/// What is added to a program's name for its children that execute nothing.
const FORKED: &[u8] = b" (forked)";
/// Names the file in place of the usual one; empty: none is kept.
pub const VARIABLE: &str = "MOS_PROGRAMS";

/// Where this user's habits are kept: it is nobody else's business what he runs. Not in a device, nor where another one has the say, as after `su`.
pub fn file() -> Option<PathBuf> {
    let set = |name| std::env::var_os(name).map(PathBuf::from);
    let is_own = |found: Metadata| found.uid() == unix::euid();
    let usual = || {
        let cache = set("XDG_CACHE_HOME").or_else(|| Some(set("HOME")?.join(".cache")));
        let file = cache?.join("mos/programs");
        // Where it is, or what it would be made in.
        let nearest = file.ancestors().find_map(|it| it.symlink_metadata().ok());
        nearest.is_some_and(is_own).then_some(file)
    };
    let file = set(VARIABLE).or_else(usual)?;
    let fits = match file.metadata() {
        Ok(found) => found.is_file() && is_own(found),
        Err(_) => true,
    };
    (fits && file.is_absolute()).then_some(file)
}

pub fn name_of_children(program: &[u8]) -> Vec<u8> {
    [program.strip_suffix(FORKED).unwrap_or(program), FORKED].concat()
}

/// What a program's habit means for its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Prospect {
    /// It stays, as does one that was never seen.
    Short,
    /// It stays: elsewhere all of its children would be where it is.
    ForksWorkers,
    /// mosd is asked where it ends soonest.
    MayGain,
    /// The same for a script with all of its commands.
    Whole,
}

/// What one run of a program uses.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Used {
    /// Of processor time.
    pub seconds: f64,
    /// Calls that need its home, and what they carry.
    pub calls: f64,
    pub bytes: f64,
}

impl Used {
    /// Each figure from those of both.
    pub fn with(self, other: Used, each: impl Fn(f64, f64) -> f64) -> Used {
        Used {
            seconds: each(self.seconds, other.seconds),
            calls: each(self.calls, other.calls),
            bytes: each(self.bytes, other.bytes),
        }
    }

    fn parse(text: &str) -> Option<Used> {
        let mut words = text.split(',');
        let mut next = || {
            let number: f64 = words.next().unwrap_or("0").parse().ok()?;
            number.is_finite().then_some(number.clamp(0.0, GREATEST))
        };
        Some(Used {
            seconds: next()?,
            calls: next()?,
            bytes: next()?,
        })
    }
}

#[derive(Clone, Copy, Debug)]
struct Habit {
    used: Used,
    /// When it was learnt last, as a number.
    at: u64,
}

/// The programs of one user.
#[derive(Debug, Default)]
pub struct Habits {
    known: HashMap<Vec<u8>, Habit>,
    last: u64,
    /// What was learnt later is in no file.
    written: u64,
}

impl Habits {
    /// A run of a program has used so much.
    pub fn learn(&mut self, program: &[u8], used: Used) {
        let before = self.expected(program).unwrap_or(used);
        self.set(
            program,
            before.with(used, |old, new| old + (new - old) * LAST),
        );
    }

    /// The commands of a run of this script have used so much.
    pub fn learn_commands(&mut self, script: &[u8], used: Used) {
        let name = [script, COMMANDS].concat();
        if used.seconds >= WHOLE || self.expected(&name).is_some() {
            self.learn(&name, used);
        }
    }

    /// The commands of this script are better placed one by one.
    pub fn forget_commands(&mut self, script: &[u8]) {
        let name = [script, COMMANDS].concat();
        // A line that is only left out would come back from the file.
        if self.expected(&name).is_some() {
            self.set(&name, Used::default());
        }
    }

    /// What the commands of a script that goes as a whole are expected to use.
    pub fn of_commands(&self, script: &[u8]) -> Option<Used> {
        let used = self.expected(&[script, COMMANDS].concat());
        used.filter(|used| used.seconds >= WHOLE)
    }

    /// The same as [`Habits::expected`], with those.
    pub fn expected_in_all(&self, program: &[u8]) -> Option<Used> {
        let commands = self.of_commands(program).unwrap_or_default();
        Some(
            self.expected(program)?
                .with(commands, |own, theirs| own + theirs),
        )
    }

    fn set(&mut self, program: &[u8], used: Used) {
        self.last += 1;
        let at = self.last;
        let habit = Habit { used, at };
        match self.known.get_mut(program) {
            Some(known) => *known = habit,
            None => {
                if self.known.len() == MOST {
                    self.forget();
                }
                self.known.insert(program.to_vec(), habit);
            }
        }
    }

    /// Whether something was learnt that is in no file.
    pub fn are_new(&self) -> bool {
        self.last > self.written
    }

    /// Takes over what a file says, but for what was learnt since the last one. Lines that say nothing are left out.
    pub fn read(&mut self, text: &str) {
        let mut own: Vec<(Vec<u8>, Habit)> = std::mem::take(&mut self.known).into_iter().collect();
        own.retain(|(_, habit)| habit.at > self.written);
        own.sort_by_key(|(_, habit)| habit.at);
        for line in text.lines() {
            if let Some((used, program)) = line.split_once(' ')
                && let Some(used) = Used::parse(used)
            {
                self.set(program.as_bytes(), used);
            }
        }
        self.written = self.last;
        for (program, habit) in own {
            self.set(&program, habit.used);
        }
    }

    /// The text of a file that has all of them, which is about to be written.
    pub fn write(&mut self) -> String {
        let mut all: Vec<(&[u8], &Habit)> = self
            .known
            .iter()
            .map(|(name, habit)| (name.as_slice(), habit))
            .collect();
        all.sort_by_key(|(_, habit)| habit.at);
        let mut text = String::new();
        for (program, habit) in all {
            // Other names are not worth more signs.
            let program = std::str::from_utf8(program).ok();
            let fits = |name: &&str| name.len() <= LONGEST_NAME && !name.contains(['\n', '\r']);
            if let Some(program) = program.filter(fits) {
                let Used {
                    seconds,
                    calls,
                    bytes,
                } = habit.used;
                // A string takes all that is written.
                let _ = writeln!(text, "{seconds:.4},{calls:.0},{bytes:.0} {program}");
            }
        }
        self.written = self.last;
        text
    }

    pub fn all(&self) -> impl Iterator<Item = (&[u8], Used)> {
        self.known
            .iter()
            .map(|(name, habit)| (&name[..], habit.used))
    }

    /// Whether mosd is to be asked where a program starts, of which so much is `expected` in all.
    pub fn may_gain(&self, program: &[u8], expected: Used) -> bool {
        expected.seconds >= WORTHWHILE
            && matches!(self.prospect(program), Prospect::MayGain | Prospect::Whole)
    }

    pub fn prospect(&self, program: &[u8]) -> Prospect {
        let computes = |name: &[u8]| {
            self.expected(name)
                .is_some_and(|used| used.seconds >= WORTHWHILE)
        };
        match computes(program) {
            _ if !program.ends_with(FORKED) && computes(&name_of_children(program)) => {
                Prospect::ForksWorkers
            }
            _ if self
                .of_commands(program.strip_suffix(COMMANDS).unwrap_or(program))
                .is_some() =>
            {
                Prospect::Whole
            }
            true if !program.ends_with(COMMANDS) => Prospect::MayGain,
            _ => Prospect::Short,
        }
    }

    /// What a program is expected to use; `None`: it was never seen.
    pub fn expected(&self, program: &[u8]) -> Option<Used> {
        self.known.get(program).map(|habit| habit.used)
    }

    /// Forgets the older half.
    fn forget(&mut self) {
        let mut times: Vec<u64> = self.known.values().map(|habit| habit.at).collect();
        let (_, middle, _) = times.select_nth_unstable(MOST / 2);
        let middle = *middle;
        self.known.retain(|_, habit| habit.at >= middle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(seconds: f64) -> Used {
        Used {
            seconds,
            ..Used::default()
        }
    }

    #[test]
    fn the_longest_file_can_be_read() {
        let mut habits = Habits::default();
        let greatest = Used::parse("1e308,1e308,1e308").unwrap();
        for length in [LONGEST_NAME, 4000] {
            for number in 0..MOST {
                habits.learn(format!("{number:0length$}").as_bytes(), greatest);
            }
            let file = std::env::temp_dir().join(format!("mos-habits-{:x}", unix::random_u64()));
            std::fs::write(&file, habits.write()).unwrap();
            let read = crate::config::read_text(&file);
            std::fs::remove_file(file).unwrap();
            read.unwrap();
        }
    }

    #[test]
    fn calls_and_bytes_are_kept() {
        let (mut one, mut other) = (Habits::default(), Habits::default());
        let used = Used {
            seconds: 0.5,
            calls: 700.0,
            bytes: 9e6,
        };
        one.learn(b"/bin/tar", used);
        let text = one.write();
        assert_eq!(text, "0.5000,700,9000000 /bin/tar\n");
        other.read(&text);
        assert_eq!(other.expected(b"/bin/tar"), Some(used));
    }

    #[test]
    fn a_program_is_expected_to_do_what_it_did() {
        let mut habits = Habits::default();
        assert_eq!(habits.expected(b"cc1"), None);
        habits.learn(b"cc1", of(0.4));
        assert_eq!(habits.expected(b"cc1"), Some(of(0.4)));
        // One run does not change much, many do.
        habits.learn(b"cc1", of(0.0));
        assert!(habits.expected(b"cc1").unwrap().seconds > 0.25);
        (0..20).for_each(|_| habits.learn(b"cc1", of(1.0)));
        assert!(habits.expected(b"cc1").unwrap().seconds > 0.99);
    }

    #[test]
    fn a_script_goes_whole_for_as_long_as_its_commands_are_short() {
        let mut habits = Habits::default();
        habits.learn(b"/s", of(0.01));
        habits.learn_commands(b"/s", of(0.05));
        assert_eq!(
            (habits.prospect(b"/s"), habits.all().count()),
            (Prospect::Short, 1)
        );
        habits.learn_commands(b"/s", of(0.5));
        assert_eq!(habits.prospect(b"/s"), Prospect::Whole);
        assert_eq!(habits.expected_in_all(b"/s"), Some(of(0.51)));
        let file = habits.write();
        habits.forget_commands(b"/s");
        habits.read(&file);
        assert_eq!(habits.prospect(b"/s"), Prospect::Short);
    }

    #[test]
    fn several_learn_for_one_file() {
        let (mut one, mut other) = (Habits::default(), Habits::default());
        one.learn(b"/bin/a b", of(0.5));
        one.learn(b"/bin/two\nlines", of(0.5));
        other.learn(b"/bin/c", of(1.5));
        let first = one.write();
        assert_eq!(first, "0.5000,0,0 /bin/a b\n");
        assert!(!one.are_new() && other.are_new());
        other.read(&first);
        assert!(other.are_new());
        let both = other.write();
        assert_eq!(both, "0.5000,0,0 /bin/a b\n1.5000,0,0 /bin/c\n");
        one.learn(b"/bin/c", of(2.5));
        one.read(&both);
        assert_eq!(one.expected(b"/bin/c"), Some(of(2.5)));
        one.read("nonsense\n1e999 x\n\n-1 y\nnan z\n0.7 /bin/c\n");
        assert_eq!((one.expected(b"x"), one.expected(b"z")), (None, None));
        assert_eq!(one.expected(b"y"), Some(of(0.0)));
    }

    #[test]
    fn many_names_take_bounded_space() {
        let mut habits = Habits::default();
        for number in 0..3 * MOST {
            habits.learn(b"often", of(1.0));
            habits.learn(number.to_string().as_bytes(), of(0.1));
        }
        assert!(habits.known.len() <= MOST);
        assert_eq!(habits.expected(b"often"), Some(of(1.0)));
        assert_eq!(habits.expected(b"0"), None);
    }
}
