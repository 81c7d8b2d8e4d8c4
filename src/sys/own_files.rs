//! Files of `/proc` in which a process reads of itself.

/// A file that is answered where the process is: what it tells of memory and CPU time is true only there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    Cmdline,
    Environ,
    Maps,
    Schedstat,
    Smaps,
    SmapsRollup,
    Stat,
    Statm,
    Status,
}

const ANSWERED: [(&str, File); 9] = [
    ("cmdline", File::Cmdline),
    ("environ", File::Environ),
    ("maps", File::Maps),
    ("schedstat", File::Schedstat),
    ("smaps", File::Smaps),
    ("smaps_rollup", File::SmapsRollup),
    ("stat", File::Stat),
    ("statm", File::Statm),
    ("status", File::Status),
];

/// Files by which memory is reached, or that tell of what only home's kernel has, and those of the program interface by which the process has itself
/// saved or restarted: it goes home for them.
const AT_HOME: [&str; 8] = [
    "checkpoint",
    "checkpointfile",
    "clear_refs",
    "mem",
    "mosrestart",
    "numa_maps",
    "pagemap",
    "syscall",
];

impl File {
    /// By its name alone, whatever directory it is in.
    pub fn named(path: &str) -> Option<File> {
        let name = path.rsplit('/').next().unwrap_or(path);
        let known = ANSWERED.iter().find(|(known, _)| *known == name);
        known.map(|(_, file)| *file)
    }

    /// Which file of process `pid` `path` is, which must begin with a slash.
    pub fn of(path: &str, pid: i32) -> Option<File> {
        File::named(own_part(path, pid)?)
    }
}

/// Whether `path` is a file of process `pid` that it can read at home only.
pub fn is_for_home(path: &str, pid: i32) -> bool {
    own_part(path, pid).is_some_and(|rest| is_named_for_home(rest) || rest.starts_with("map_files"))
}

/// Whether `path` has the name of such a file.
pub fn is_named_for_home(path: &str) -> bool {
    AT_HOME.contains(&path.rsplit('/').next().unwrap_or(path))
}

/// Whether `path` is a file in which process `pid` reads who traces it, or one of its threads.
pub fn tells_of_tracer(path: &str, pid: i32) -> bool {
    File::of(path, pid) == Some(File::Status)
}

/// The number of the thread that `path` is of, if it is of a single one.
pub fn thread_of(path: &str) -> Option<i32> {
    let (_, rest) = path.split_once("/task/")?;
    rest.split('/').next()?.parse().ok()
}

/// The rest of a path behind the directory of process `pid`.
fn own_part(path: &str, pid: i32) -> Option<&str> {
    let (who, rest) = path.strip_prefix("/proc/")?.split_once('/')?;
    let own = who == "self" || who == "thread-self" || who.parse() == Ok(pid);
    own.then_some(rest)
}

/// The descriptor that a path (with its final NUL) may lead to: by a directory of descriptors, or relative to one.
pub fn descriptor_in(path: &[u8]) -> Option<i32> {
    let path = std::str::from_utf8(path.strip_suffix(&[0])?).ok()?;
    let (dir, name) = path.rsplit_once('/').unwrap_or(("fd", path));
    let listed = dir == "fd" || dir.ends_with("/fd");
    name.parse().ok().filter(|_| listed)
}

pub use super::compat::{names_memory, tells_of_memory};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_to_descriptors_are_known() {
        let paths = ["/proc/self/fd/7", "/dev/fd/7", "7", "fd/7"];
        for path in paths.map(|path| format!("{path}\0")) {
            assert_eq!(descriptor_in(path.as_bytes()), Some(7), "{path}");
        }
        for path in ["/proc/7", "/dev/fd/x", "/dev/fd/", "", "/fda/7"] {
            assert_eq!(descriptor_in(format!("{path}\0").as_bytes()), None);
        }
    }

    #[test]
    fn files_of_the_process_are_known() {
        assert_eq!(File::of("/proc/self/maps", 7), Some(File::Maps));
        assert_eq!(File::of("/proc/7/task/9/stat", 7), Some(File::Stat));
        assert_eq!(File::of("/proc/8/stat", 7), None);
        assert_eq!(File::of("/proc/stat", 7), None);
        assert_eq!(File::of("/proc/self/limits", 7), None);
        assert!(is_for_home("/proc/thread-self/mem", 7));
        assert!(is_for_home("/proc/7/map_files/1000-2000", 7));
        assert!(!is_for_home("/proc/8/mem", 7));
        assert!(!is_for_home("/proc/7/maps", 7));
        assert!(tells_of_tracer("/proc/7/task/9/status", 7));
        assert!(!tells_of_tracer("/proc/8/status", 7));
        assert!(!tells_of_tracer("/proc/7/maps", 7));
        assert_eq!(thread_of("/proc/7/task/9/stat"), Some(9));
        assert_eq!(thread_of("/proc/self/stat"), None);
    }
}
