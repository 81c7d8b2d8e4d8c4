//! Checks of the directories for configuration, frozen processes and private files.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::Findings;
use crate::config::private::Whose;
use crate::config::{FreezeConf, Paths, PrivateConf};
use crate::sys::{nameless, unix};

/// What a directory is used for.
struct Storage<'a> {
    name: &'static str,
    /// The file that selects the directory. It need not exist.
    file: &'a Path,
    /// Who creates the files. `None` if this process cannot act as that user.
    writer: Option<u32>,
    is_for_all_users: bool,
}

pub fn check(paths: &Paths, findings: &mut Findings) {
    for dir in [paths.etc(), paths.var()] {
        if fs::metadata(&dir).is_ok_and(|dir| dir.uid() == 0 && dir.mode() & 0o001 == 0) {
            findings.fault(
                &format!("{} is not accessible to non-root users", dir.display()),
                &format!("chmod 755 {}", dir.display()),
            );
        }
    }
    // The user who runs mosd.
    let owner = fs::metadata(paths.var()).map_or(0, |dir| dir.uid());
    let writer = Some(owner).filter(|owner| [0, *owner].contains(&unix::euid()));
    if let Some(conf) = findings.valid(FreezeConf::read(&paths.freeze())) {
        let storage = Storage {
            name: "freeze directory",
            file: &paths.freeze(),
            writer: writer.map(|owner| conf.uid.unwrap_or(owner)),
            is_for_all_users: false,
        };
        for (dir, _) in conf.places() {
            storage.check(&dir, paths, findings);
            if dir.is_dir() && nameless::is_in_memory(&dir).unwrap_or(false) {
                let dir = dir.display();
                findings.note(&format!("{dir} is on a tmpfs, so freezing frees no memory"));
            }
        }
    }
    if let Some(conf) = findings.valid(PrivateConf::read(&paths.private())) {
        let storage = Storage {
            name: "private-file directory",
            file: &paths.private(),
            writer,
            is_for_all_users: owner == 0 && paths.is_system(),
        };
        for place in Whose::ALL.iter().filter_map(|whose| conf.place(*whose)) {
            storage.check(&place.dir, paths, findings);
        }
    }
}

impl Storage<'_> {
    /// An unusable default directory is not a fault: a diskless node may do without it.
    fn check(&self, dir: &Path, paths: &Paths, findings: &mut Findings) {
        let is_configured = self.file.exists();
        if (is_configured || paths.is_system())
            && let Some((problem, remedy)) = self.problem(dir)
        {
            let what = format!("{} {} {problem}", self.name, dir.display());
            let remedy = format!(
                "{remedy}, or set another directory in {}",
                self.file.display()
            );
            match is_configured {
                true => findings.fault(&what, &remedy),
                false => findings.note(&format!("{what} ({remedy})")),
            }
        }
    }

    fn problem(&self, dir: &Path) -> Option<(String, String)> {
        let path = dir.display();
        let mode = if self.is_for_all_users { "1777" } else { "700" };
        match fs::metadata(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Some((
                "does not exist".into(),
                format!("mkdir -p -m {mode} {path}"),
            )),
            Ok(meta) if !meta.is_dir() => {
                Some(("is not a directory".into(), "replace it with one".into()))
            }
            Ok(meta) if self.is_for_all_users && meta.mode() & 0o003 != 0o003 => Some((
                "is not writable by all users".into(),
                format!("chmod {mode} {path}"),
            )),
            _ => try_writing(dir, self.writer?),
        }
    }
}

fn try_writing(dir: &Path, uid: u32) -> Option<(String, String)> {
    let full = Some(("is full".into(), "free some space there".into()));
    match nameless::as_user(uid, || nameless::create(dir)) {
        Ok(file) if nameless::room(&file) == Some(0) => full,
        Ok(_) => None,
        Err(error) if error.kind() == ErrorKind::StorageFull => full,
        Err(error) => {
            let remedy = match error.kind() {
                ErrorKind::PermissionDenied => "give that user write access",
                _ => "mount a writable filesystem there",
            };
            Some((
                format!("is not writable by user {uid}: {error}"),
                remedy.into(),
            ))
        }
    }
}
