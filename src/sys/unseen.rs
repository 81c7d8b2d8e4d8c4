//! Opening users' files without any event for those who watch them (`inotify`), where this process may: the open is refused before anybody is
//! told of it, and the descriptor by which the kernel has asked about it is taken instead.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use super::openers::{Desk, is_of_system};
use super::process::gettid;
use super::turn;

struct Openings {
    desk: Desk,
    /// Held by the thread that opens a file.
    turn: Mutex<()>,
    /// That thread, and what it gets. No ID can stand for "none": threads outside this pid namespace have 0.
    opener: Mutex<(Option<i32>, Option<File>)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// `None`: this process may not.
fn openings() -> Option<&'static Openings> {
    static OPENINGS: OnceLock<Option<Openings>> = OnceLock::new();
    static SERVED: OnceLock<bool> = OnceLock::new();
    let new = || {
        Desk::new().ok().map(|desk| Openings {
            desk,
            turn: Mutex::default(),
            opener: Mutex::default(),
        })
    };
    let openings = OPENINGS.get_or_init(new).as_ref()?;
    let serve = || {
        let thread = std::thread::Builder::new().name("unseen".to_owned());
        thread.spawn(|| openings.serve()).is_ok()
    };
    SERVED.get_or_init(serve).then_some(openings)
}

/// Opens a regular file for reading.
///
/// # Errors
///
/// As those of `open`.
pub fn open(path: &Path) -> io::Result<File> {
    let unseen = openings().filter(|_| !is_of_system(path));
    match unseen.and_then(|openings| openings.open(path)) {
        Some(file) => Ok(file),
        None => open_plainly(path),
    }
}

pub(crate) fn open_plainly(path: &Path) -> io::Result<File> {
    let mut open = File::options();
    open.read(true).custom_flags(libc::O_NONBLOCK).open(path)
}

impl Openings {
    fn open(&self, path: &Path) -> Option<File> {
        let _turn = lock(&self.turn);
        self.desk.mark(path).ok()?;
        lock(&self.opener).0 = Some(gettid());
        let opened = open_plainly(path);
        let (_, unseen) = std::mem::take(&mut *lock(&self.opener));
        // A file that was replaced meanwhile has taken its mark along.
        let _ = self.desk.unmark(path);
        unseen.or(opened.ok())
    }

    /// For as long as this process lives.
    fn serve(&self) {
        turn::keep_first();
        loop {
            let asker = match self.desk.asked() {
                Ok(asker) => asker,
                Err(error) => {
                    log::debug!("cannot read a fanotify event: {error}");
                    continue;
                }
            };
            let mut opener = lock(&self.opener);
            let is_us = opener.0 == Some(asker.tid);
            self.desk.answer(&asker, !is_us);
            if is_us {
                opener.1 = Some(asker.file);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;
    use std::io::Read;
    use std::os::unix::ffi::OsStrExt;

    use super::*;
    use crate::sys::errno::check;
    use crate::sys::namespace::is_root;
    use crate::sys::process::owned;
    use crate::sys::trial;

    fn watch(path: &Path) -> File {
        let path = CString::new(path.as_os_str().as_bytes()).unwrap();
        // SAFETY: takes no pointers.
        let fd = unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) };
        // SAFETY: the path is a live C string.
        let watched = unsafe { libc::inotify_add_watch(fd, path.as_ptr(), libc::IN_ALL_EVENTS) };
        check(i64::from(watched)).unwrap();
        File::from(owned(i64::from(fd)))
    }

    #[test]
    fn who_watches_a_file_is_told_nothing() {
        let path = std::env::temp_dir().join(format!("mos-unseen-{}", std::process::id()));
        // A child of another test would inherit the descriptor, and close it while the file is watched.
        std::thread::scope(|scope| {
            scope.spawn(|| {
                trial::own_files();
                std::fs::write(&path, "text").unwrap();
            });
        });
        let mut watch = watch(&path);
        for _ in 0..20 {
            let mut text = String::new();
            open(&path).unwrap().read_to_string(&mut text).unwrap();
            assert_eq!(text, "text");
        }
        let mut events = [0; 4096];
        assert_eq!(watch.read(&mut events).is_err(), is_root());
        std::fs::remove_file(&path).unwrap();
        assert!(open(&path).is_err());
    }
}
