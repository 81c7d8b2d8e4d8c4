//! The file of a checkpoint while it is written, and names for what it needs.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::sys::{abi, procfs, unix};

/// Of a checkpoint that is being written, which nobody is to read, and of one that is complete.
const NOT_YET: u32 = 0;
const COMPLETE: u32 = 0o400;
/// Nobody writes a file that has not changed for so long.
const LONG: Duration = Duration::from_secs(3600);
/// So goes on, behind a checkpoint's name, that of one that is being written; a number follows.
const PART: &str = ".part-";
/// The same of an earlier one that it needs.
const EARLIER: &str = ".earlier-";

/// A file beside the one that it is to be: that is replaced when this one is complete, and not before it is on the disk. Others may be written
/// for the same name: each has its own file, and locks it, by which it is told from what one that was killed has left.
pub struct Unfinished {
    pub file: File,
    /// By which they are found when the process has ended.
    dir: File,
    path: PathBuf,
    goal: PathBuf,
    /// A name that was made for an earlier one.
    made: Option<PathBuf>,
    done: bool,
}

/// Where a process would find a file.
pub fn place(pid: i32, name: &str) -> PathBuf {
    let pid = procfs::living(pid);
    match name.strip_prefix('/') {
        Some(rest) => Path::new(&format!("/proc/{pid}/root")).join(rest),
        None => Path::new(&format!("/proc/{pid}/cwd")).join(name),
    }
}

impl Unfinished {
    /// # Errors
    ///
    /// Those of the file and its directory, as for all that follows.
    pub fn create(pid: i32, name: &str) -> io::Result<Unfinished> {
        let place = place(pid, name);
        let (Some(dir), Some(own)) = (place.parent(), place.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let dir = File::open(dir)?;
        let goal = Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(own);
        let (path, file) = unused(&goal, PART, create_locked)?;
        Ok(Unfinished {
            file,
            dir,
            path,
            goal,
            made: None,
            done: false,
        })
    }

    /// Gives the earlier checkpoint `file` a name that lasts as long as this one, whatever becomes of its own, `path`.
    pub fn keep(&mut self, file: &File, path: &Path) -> io::Result<String> {
        let (name, ()) = unused(&self.goal, EARLIER, |name| fs::hard_link(path, name))?;
        self.made = Some(name.clone());
        match fs::metadata(&name)?.ino() == file.metadata()?.ino() {
            true => Ok(own_name(&name)),
            // It has just been replaced.
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// It is complete, and needs no other earlier one than `needs`.
    pub fn finish(mut self, needs: Option<&str>) -> io::Result<()> {
        self.file.sync_all()?;
        self.file
            .set_permissions(Permissions::from_mode(COMPLETE))?;
        if needs.is_some() {
            // What it needs must be found as soon as it is.
            self.dir.sync_all()?;
        }
        fs::rename(&self.path, &self.goal)?;
        self.done = true;
        // Its name is in there.
        self.dir.sync_all()?;
        self.forget_others(needs)
    }

    /// Removes what those that were killed have left, and the names that the one before it had for what it needed.
    fn forget_others(&self, needs: Option<&str>) -> io::Result<()> {
        let (mut earlier, mut others) = (Vec::new(), false);
        for entry in fs::read_dir(self.goal.parent().unwrap_or(&self.goal))? {
            let name = self.goal.with_file_name(entry?.file_name());
            if is_behind(&name, &self.goal, PART) {
                others |= !remove_left(&name);
            } else if is_behind(&name, &self.goal, EARLIER)
                && Some(own_name(&name).as_str()) != needs
            {
                earlier.push(name);
            }
        }
        // Who is still writing may need one of them, and sees to the rest.
        if others {
            return Ok(());
        }
        earlier.iter().try_for_each(fs::remove_file)
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.done {
            for path in self.made.iter().chain([&self.path]) {
                // It may be gone.
                let _ = fs::remove_file(path);
            }
        }
    }
}

/// Makes something by a name that nothing has: the goal's, `kind` and a number.
fn unused<T>(
    goal: &Path,
    kind: &str,
    make: impl Fn(&Path) -> io::Result<T>,
) -> io::Result<(PathBuf, T)> {
    let mut number = 1;
    loop {
        let path = behind(goal, &format!("{kind}{number}"));
        match make(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            made => return Ok((path, made?)),
        }
    }
}

fn create_locked(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let options = options.write(true).create_new(true).mode(NOT_YET);
    let file = options.open(path)?;
    // Some file systems have no locks: there, what is left stays.
    let locked = unix::try_lock(&file).unwrap_or(true);
    // Before it had its lock, it could be taken for one that was left.
    match locked && is_at(&file, path) {
        true => Ok(file),
        false => Err(io::ErrorKind::AlreadyExists.into()),
    }
}

/// Removes a file that nobody writes any more. False: somebody does, or may.
fn remove_left(path: &Path) -> bool {
    let mut options = OpenOptions::new();
    // Whatever others have put there, it is not waited for.
    let options = options.write(true).custom_flags(abi::O_NONBLOCK as i32);
    let file = match options.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return true,
        // Its mode keeps all but root from asking for the lock.
        Err(_) => return is_old(path) && fs::remove_file(path).is_ok(),
    };
    unix::try_lock(&file).unwrap_or(false) && is_at(&file, path) && fs::remove_file(path).is_ok()
}

fn is_old(path: &Path) -> bool {
    let changed = fs::symlink_metadata(path).and_then(|facts| facts.modified());
    changed.is_ok_and(|at| at.elapsed().is_ok_and(|since| since > LONG))
}

fn is_at(file: &File, path: &Path) -> bool {
    let number = |facts: io::Result<Metadata>| facts.map(|facts| (facts.dev(), facts.ino())).ok();
    number(file.metadata()) == number(fs::symlink_metadata(path))
}

/// Whether a name is the goal's with `kind` and a number behind it.
fn is_behind(name: &Path, goal: &Path, kind: &str) -> bool {
    let name = own_name(name);
    let number = name.strip_prefix(&own_name(&behind(goal, kind)));
    number.is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()))
}

fn behind(path: &Path, more: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(more);
    path.into()
}

fn own_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::sys::process;

    /// A directory of its own, in which `sam.1` is to be.
    struct Scratch(PathBuf);

    impl Scratch {
        fn new(name: &str) -> Scratch {
            let dir = format!("mos-unfinished-{name}-{}", process::pid());
            let dir = std::env::temp_dir().join(dir);
            fs::create_dir(&dir).unwrap();
            Scratch(dir)
        }

        fn begin(&self, contents: &str) -> Unfinished {
            let goal = self.0.join("sam.1");
            let mut unfinished =
                Unfinished::create(process::pid(), goal.to_str().unwrap()).unwrap();
            unfinished.file.write_all(contents.as_bytes()).unwrap();
            let facts = unfinished.file.metadata().unwrap();
            assert_eq!(facts.mode() & 0o777, 0, "nobody is to take it for whole");
            unfinished
        }

        fn names(&self) -> String {
            let names = fs::read_dir(&self.0).unwrap();
            let mut names: Vec<_> = names
                .map(|entry| own_name(&entry.unwrap().path()))
                .collect();
            names.sort();
            names.join(" ")
        }

        fn holds(&self) -> String {
            fs::read_to_string(self.0.join("sam.1")).unwrap()
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    #[test]
    fn two_of_one_name_replace_each_other_as_a_whole() {
        let place = Scratch::new("two");
        let (first, second, third) = (place.begin("one"), place.begin("two"), place.begin("three"));
        first.finish(None).unwrap();
        assert_eq!(place.holds(), "one");
        drop(third);
        assert_eq!(place.holds(), "one");
        second.finish(None).unwrap();
        assert_eq!(
            (place.holds(), place.names()),
            ("two".into(), "sam.1".into())
        );
    }

    #[test]
    fn what_one_that_was_killed_has_left_is_removed() {
        let place = Scratch::new("killed");
        let (living, next) = (place.begin("living"), place.begin("next"));
        fs::write(place.0.join("sam.1.part-7"), "half").unwrap();
        next.finish(None).unwrap();
        assert_eq!(place.names(), "sam.1 sam.1.part-1");
        living.finish(None).unwrap();
        assert_eq!(
            (place.holds(), place.names()),
            ("living".into(), "sam.1".into())
        );
    }

    #[test]
    fn none_takes_away_what_another_needs() {
        let place = Scratch::new("needs");
        let earlier = place.0.join("earlier");
        fs::write(&earlier, "earlier").unwrap();
        let file = File::open(&earlier).unwrap();
        let (mut one, mut other, third) =
            (place.begin("one"), place.begin("two"), place.begin("three"));
        let needed = one.keep(&file, &earlier).unwrap();
        other.keep(&file, &earlier).unwrap();
        drop(other);
        third.finish(None).unwrap();
        one.finish(Some(&needed)).unwrap();
        assert_eq!(place.names(), format!("earlier sam.1 {needed}"));
    }
}
