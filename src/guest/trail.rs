//! What programs ask between one open and the next. The next one of the same name often asks the same: compilers look for the same headers in the same
//! directories. So home answers that with the open.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::config::Optimization;
use crate::guest::mutex::lock;
use crate::guest::names::Name;

/// Names that are asked for with an open at most, and in all of a program's trail.
const MOST: usize = 40;
const LONGEST: usize = 4096;
/// Programs that are remembered.
const MANY: usize = 16;

/// A file that was opened, and the names asked for behind that, each once.
#[derive(Debug)]
struct Step {
    path: Vec<u8>,
    names: Vec<Name>,
}

/// Those of the programs that ended last, by their names.
#[derive(Default)]
pub struct Trails(Mutex<HashMap<String, Arc<[Step]>>>);

/// That of a program, and the one that it follows.
#[derive(Debug, Default)]
pub struct Trail {
    program: String,
    own: Vec<Step>,
    names: usize,
    before: Option<Arc<[Step]>>,
    /// The next step of that, and what was asked in the one before, unless home has been asked for it.
    at: usize,
    coming: Vec<Name>,
    /// How often home may still be asked for them, if the program asks for others.
    chances: u32,
}

/// See [`Trail::chances`].
const CHANCES: u32 = 2;

impl Trails {
    /// For a process that a program of this name has made, and that is likely to do something else.
    pub fn begin_child(&self, program: &str) -> Trail {
        self.begin(&format!("{program}\0"))
    }

    /// For a program of this name that begins.
    pub fn begin(&self, program: &str) -> Trail {
        let mut trail = Trail {
            program: program.to_owned(),
            before: lock(&self.0).get(program).cloned(),
            ..Trail::default()
        };
        trail.opens(b"");
        trail
    }

    /// A program has ended: the next one may follow it.
    pub fn keep(&self, trail: Trail) {
        if trail.names <= 1 {
            return;
        }
        let mut all = lock(&self.0);
        if all.len() == MANY && !all.contains_key(&trail.program) {
            all.clear();
        }
        all.insert(trail.program, trail.own.into());
    }
}

impl Trail {
    /// The program opens a file.
    pub fn opens(&mut self, path: &[u8]) {
        if self.names < LONGEST {
            self.names += 1;
            self.own.push(Step {
                path: path.to_vec(),
                names: Vec::new(),
            });
        }
        let Some(before) = &self.before else {
            return;
        };
        let same = |step: &Step| step.path == path;
        let ahead = before.iter().skip(self.at).position(same);
        let found = ahead.map(|ahead| self.at + ahead);
        let found = found.or_else(|| before.iter().position(same));
        // One that it alone has may stand for another such.
        let at = found.unwrap_or(self.at);
        self.at = at + 1;
        let step = before.get(at);
        self.coming = step.map(|step| step.names.clone()).unwrap_or_default();
        self.chances = CHANCES;
    }

    /// It asks for a name.
    pub fn asks(&mut self, name: &Name) {
        if let Some(at) = self.coming.iter().position(|coming| coming == name) {
            self.coming.remove(at);
            self.chances = CHANCES;
        }
        let Some(step) = self.own.last_mut() else {
            return;
        };
        if self.names < LONGEST && step.names.len() < MOST && !step.names.contains(name) {
            self.names += 1;
            step.names.push(name.clone());
        }
    }

    /// Whether it is likely to ask for this name before it opens another file.
    pub fn expects(&self, name: &Name) -> bool {
        self.coming.contains(name)
    }

    /// For which names it is.
    pub fn coming(&mut self) -> Vec<Name> {
        match self.chances {
            _ if !Optimization::LookupPrefetch.is_enabled()
                || !Optimization::LookupCache.is_enabled() =>
            {
                Vec::new()
            }
            0 => Vec::new(),
            _ => {
                self.chances -= 1;
                self.coming.clone()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::abi::SYS_READLINKAT;

    fn name(path: &str) -> Name {
        Name {
            nr: SYS_READLINKAT,
            how: 0,
            path: path.as_bytes().to_vec(),
        }
    }

    #[test]
    fn the_next_program_is_expected_to_ask_the_same() {
        let trails = Trails::default();
        let walk = |steps: &[(&[u8], &[&str])]| {
            let mut trail = trails.begin("cc1");
            let mut expected = Vec::new();
            for (path, names) in steps {
                trail.opens(path);
                expected.push(trail.coming().len());
                names.iter().for_each(|path| trail.asks(&name(path)));
            }
            trails.keep(trail);
            expected
        };
        // One of them is opened twice, and others follow then.
        let first: [(&[u8], &[&str]); 3] = [(b"a", &["1", "2", "1"]), (b"b", &[]), (b"a", &["3"])];
        assert_eq!(walk(&first), [0, 0, 0]);
        assert_eq!(walk(&first), [2, 0, 1]);
        // What it alone opens stands for what the one before has opened there.
        assert_eq!(walk(&[(b"c", &[]), (b"b", &[]), (b"a", &["4"])]), [2, 0, 1]);
        assert_eq!(walk(&[(b"a", &[])]), [1]);
        let mut other = trails.begin("as");
        other.opens(b"a");
        assert!(other.coming().is_empty());
    }

    #[test]
    fn names_are_expected_as_long_as_the_program_asks_for_such() {
        let trails = Trails::default();
        let mut trail = trails.begin("gcc");
        for path in ["1", "2", "3"] {
            trail.asks(&name(path));
        }
        trails.keep(trail);
        let mut trail = trails.begin("gcc");
        assert_eq!(trail.coming().len(), 3);
        trail.asks(&name("1"));
        assert!(trail.expects(&name("2")) && !trail.expects(&name("1")));
        for left in [2, 2, 0] {
            assert_eq!(trail.coming().len(), left);
            trail.asks(&name("other"));
        }
        // What a process does that it has made is something else.
        assert!(trails.begin_child("gcc").coming().is_empty());
    }

    #[test]
    fn little_is_remembered() {
        let trails = Trails::default();
        for program in 0..3 * MANY {
            let mut trail = Trail::default();
            for number in 0..2 * LONGEST {
                if number % 100 == 0 {
                    trail.opens(b"a");
                }
                trail.asks(&name(&number.to_string()));
            }
            assert!(trail.own.iter().all(|step| step.names.len() <= MOST));
            assert!(trail.names <= LONGEST);
            trail.program = program.to_string();
            trails.keep(trail);
        }
        assert!(lock(&trails.0).len() <= MANY);
    }
}
