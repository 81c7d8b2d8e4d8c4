//! Questions about names, as `stat`, `readlink` and `access` ask them. Many programs ask the same again and again: compilers look for each header in
//! several directories, and at all that lead there. So with one question home answers those that were repeated before, as of the same instant.
//!
//! Nobody can tell, as with read-ahead: the answers hold for questions that follow each other. Any other call that goes home throws them away.

use std::time::{Duration, Instant};

use crate::guest::files::FileFacts;
use crate::sys::abi::{self, ENOENT};
use crate::syscall::GuestMemory;

/// How long answers are of use.
const SOON: Duration = Duration::from_millis(20);
/// So many names a process has asked for before any is asked for again without need.
const FEWEST: u32 = 8;
/// As many as are asked for at once; of these, so many that were asked last, whether they were ever repeated or not.
const MOST: usize = 40;
const LAST: usize = 4;
/// As many names are remembered.
const REMEMBERED: usize = 128;
/// Longer names are for home alone.
pub const LONGEST: usize = 512;
const STAT: usize = FileFacts::STAT;
/// Room for what a link leads to: longer ones are not for here.
const TARGET: usize = 128;

/// What is asked about a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The call that takes a directory, which is the current one.
    pub nr: u64,
    /// Mode or flags.
    pub how: u64,
    /// With its NUL.
    pub path: Vec<u8>,
}

/// Home's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub value: i64,
    pub stored: Vec<u8>,
}

/// What the program asks, and where it wants the answer.
pub struct NameQuery {
    pub name: Name,
    pub to: u64,
    pub room: u64,
}

#[derive(Debug)]
struct Remembered {
    name: Name,
    times: u32,
    found: Option<Found>,
}

/// The names for which a process has asked.
#[derive(Debug, Default)]
pub struct Names {
    /// The last one is behind the others.
    known: Vec<Remembered>,
    count: u32,
    /// When home has answered, and how many requests it had been sent then.
    at: Option<(Instant, u64)>,
}

impl Name {
    /// Whether there is such a name at all.
    pub fn itself(path: &[u8]) -> Name {
        Name {
            nr: abi::SYS_NEWFSTATAT,
            how: abi::AT_SYMLINK_NOFOLLOW,
            path: path.to_vec(),
        }
    }

    /// Bytes that the call stores at most.
    pub fn room(&self) -> usize {
        match self.nr {
            abi::SYS_NEWFSTATAT => STAT,
            abi::SYS_READLINKAT => TARGET,
            _ => 0,
        }
    }

    /// It is about what a link leads to, and not about the link.
    fn follows(&self) -> bool {
        match self.nr {
            abi::SYS_READLINKAT => false,
            abi::SYS_NEWFSTATAT => self.how & abi::AT_SYMLINK_NOFOLLOW == 0,
            _ => true,
        }
    }
}

impl Found {
    /// There is no such name.
    fn is_missing(&self) -> bool {
        self.value == -i64::from(ENOENT)
    }
}

impl NameQuery {
    /// What a call asks, if it asks only about a name. What `/proc` tells is told anew each time.
    pub fn of(nr: u64, args: &[u64; 6], memory: &dyn GuestMemory) -> Option<NameQuery> {
        const NO_FOLLOW: u64 = abi::AT_SYMLINK_NOFOLLOW;
        let [first, second, third, fourth, ..] = *args;
        let at = first as i32 == abi::AT_FDCWD;
        let (nr, path, how, to, room) = match nr {
            abi::SYS_STAT => (abi::SYS_NEWFSTATAT, first, 0, second, STAT as u64),
            abi::SYS_LSTAT => (abi::SYS_NEWFSTATAT, first, NO_FOLLOW, second, STAT as u64),
            abi::SYS_NEWFSTATAT if at => (nr, second, fourth, third, STAT as u64),
            abi::SYS_READLINK if third > 0 => (abi::SYS_READLINKAT, first, 0, second, third),
            abi::SYS_READLINKAT if at && fourth > 0 => (nr, second, 0, third, fourth),
            abi::SYS_ACCESS => (abi::SYS_FACCESSAT, first, second, 0, 0),
            abi::SYS_FACCESSAT if at => (nr, second, third, 0, 0),
            _ => return None,
        };
        let path = memory.read_cstr(path, LONGEST).ok()?;
        let usual = is_usual(&path);
        let name = Name { nr, how, path };
        usual.then_some(NameQuery { name, to, room })
    }
}

pub fn is_usual(path: &[u8]) -> bool {
    path.len() > 1 && !path.starts_with(b"/proc")
}

impl Names {
    /// The answer to a question that follows others, if home has given it with theirs. `requests`: how many the deputy has been sent.
    pub fn answer(&mut self, name: &Name, requests: u64) -> Option<Found> {
        if !self.holds(requests) {
            return None;
        }
        let same = |known: &Remembered| known.name == *name;
        if let Some(at) = self.known.iter().rposition(same) {
            let mut known = self.known.remove(at);
            known.times += 1;
            let found = known.found.clone();
            self.known.push(known);
            if found.is_some() {
                return found;
            }
        }
        self.is_missing(&name.path, requests).then(|| Found {
            value: -i64::from(ENOENT),
            stored: Vec::new(),
        })
    }

    /// Whether home has said just now that there is no such name, or nothing that would lead there.
    pub fn is_missing(&self, path: &[u8], requests: u64) -> bool {
        let missing = |known: &Remembered| {
            let name = known.name.path.strip_suffix(&[0]).unwrap_or_default();
            let rest = path.strip_prefix(name);
            let leads = rest.is_some_and(|rest| matches!(rest.first(), Some(0 | b'/')));
            // Where a link is followed, what it leads to may be missing.
            let itself = !known.name.follows();
            leads && itself && known.found.as_ref().is_some_and(Found::is_missing)
        };
        self.holds(requests) && self.known.iter().any(missing)
    }

    fn holds(&self, requests: u64) -> bool {
        let fresh = |(at, sent): (Instant, u64)| sent == requests && at.elapsed() < SOON;
        self.at.is_some_and(fresh)
    }

    /// Something has happened of which the program may learn.
    pub fn disturb(&mut self) {
        self.at = None;
    }

    /// The program asks for a name that has no answer: for which home is to be asked, this one first; empty if it has not asked often.
    pub fn next(&mut self, name: &Name) -> Vec<Name> {
        self.count = self.count.saturating_add(1);
        let same = |known: &Remembered| known.name == *name;
        let times = match self.known.iter().rposition(same) {
            Some(at) => self.known.remove(at).times + 1,
            None => 1,
        };
        if self.known.len() == REMEMBERED {
            self.forget_one();
        }
        self.known.push(Remembered {
            name: name.clone(),
            times,
            found: None,
        });
        self.again()
    }

    /// Names to ask home for again with something else; none if it has not asked often.
    pub fn again(&self) -> Vec<Name> {
        if self.count < FEWEST {
            return Vec::new();
        }
        let latest = self.known.iter().rev().enumerate();
        let wanted = latest.filter(|(at, known)| *at < LAST || known.times > 1);
        let names = wanted.map(|(_, known)| known.name.clone());
        names.take(MOST).collect()
    }

    /// Home's answers for the names of `next`, and for others that are likely to follow.
    pub fn heard(&mut self, mut found: Vec<(Name, Found)>, requests: u64) {
        for known in &mut self.known {
            let same = |(name, _): &(Name, Found)| *name == known.name;
            let at = found.iter().position(same);
            known.found = at.map(|at| found.swap_remove(at).1);
        }
        // For these the program has not asked yet: they come before all others.
        let new = found.into_iter().map(|(name, found)| Remembered {
            name,
            times: 0,
            found: Some(found),
        });
        self.known.splice(0..0, new);
        while self.known.len() > REMEMBERED {
            self.forget_one();
        }
        self.at = Some((Instant::now(), requests));
    }

    /// Those that were never repeated go first.
    fn forget_one(&mut self) {
        let idle = |known: &Remembered| known.times <= 1 && known.found.is_none();
        let at = self.known.iter().position(idle);
        let at = at.or_else(|| self.known.iter().position(|known| known.times <= 1));
        self.known.remove(at.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(path: &str) -> Name {
        Name {
            nr: abi::SYS_READLINKAT,
            how: 0,
            path: format!("{path}\0").into_bytes(),
        }
    }

    fn found(value: i32) -> Found {
        Found {
            value: value.into(),
            stored: Vec::new(),
        }
    }

    /// Asks for names, and has home answer with this.
    fn ask(names: &mut Names, paths: &[&str], value: i32, requests: u64) -> usize {
        let mut asked = 0;
        for path in paths {
            let next = names.next(&link(path));
            asked = next.len();
            let all = next.into_iter().map(|name| (name, found(value)));
            names.heard(all.collect(), requests);
        }
        asked
    }

    #[test]
    fn what_was_repeated_is_asked_for_again() {
        let mut names = Names::default();
        let paths = ["/usr", "/usr/a", "/usr", "/usr/b", "/usr", "/usr/c"];
        assert_eq!(ask(&mut names, &paths, -22, 1), 0);
        assert_eq!(names.answer(&link("/usr"), 1), None);
        let paths = ["/usr/d", "/usr/e", "/usr/f", "/usr/g", "/usr/h"];
        // The last ones, and the only one that was repeated.
        assert_eq!(ask(&mut names, &paths, -22, 2), LAST + 1);
        assert_eq!(names.answer(&link("/usr"), 2), Some(found(-22)));
        assert_eq!(names.answer(&link("/usr/h"), 2), Some(found(-22)));
        assert_eq!(names.answer(&link("/usr/b"), 2), None);
        // Another call went home since, or a signal came.
        assert_eq!(names.answer(&link("/usr"), 3), None);
        names.disturb();
        assert_eq!(names.answer(&link("/usr"), 2), None);
    }

    #[test]
    fn what_is_not_there_is_so_for_all() {
        let mut names = Names::default();
        let paths = ["a", "b", "c", "d", "e", "f", "g", "/no"];
        ask(&mut names, &paths, -ENOENT, 5);
        assert!(names.is_missing(b"/no\0", 5) && !names.is_missing(b"/no\0", 6));
        let stat = Name {
            nr: abi::SYS_NEWFSTATAT,
            ..link("/no")
        };
        assert_eq!(names.answer(&stat, 5), Some(found(-ENOENT)));
        assert!(names.is_missing(b"/no/more\0", 5));
        assert!(!names.is_missing(b"/other\0", 5) && !names.is_missing(b"/nor\0", 5));
    }

    #[test]
    fn a_link_that_leads_nowhere_is_there() {
        let mut names = Names::default();
        ask(&mut names, &["a", "b", "c", "d", "e", "f", "g"], 0, 5);
        let stat = Name {
            nr: abi::SYS_NEWFSTATAT,
            ..link("/dangling")
        };
        let all = names.next(&stat).into_iter();
        names.heard(all.map(|name| (name, found(-ENOENT))).collect(), 6);
        assert_eq!(names.answer(&stat, 6), Some(found(-ENOENT)));
        assert_eq!(names.answer(&link("/dangling"), 6), None);
        assert!(!names.is_missing(b"/dangling\0", 6));
    }

    #[test]
    fn what_is_likely_to_follow_is_answered() {
        let mut names = Names::default();
        names.heard(
            vec![(link("/a"), found(-ENOENT)), (link("/b"), found(0))],
            3,
        );
        assert_eq!(names.answer(&link("/b"), 3), Some(found(0)));
        assert!(names.is_missing(b"/a/c\0", 3));
        assert_eq!(names.answer(&link("/b"), 4), None);
    }

    #[test]
    fn few_names_are_remembered() {
        let mut names = Names::default();
        ask(&mut names, &["/often", "/often"], 0, 1);
        for number in 0..10 * REMEMBERED {
            ask(&mut names, &[&number.to_string()], 0, 1);
        }
        assert_eq!(names.known.len(), REMEMBERED);
        assert!(names.known.iter().any(|known| known.name == link("/often")));
    }
}
