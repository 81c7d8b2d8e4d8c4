//! The file that keeps `mos up --continue` from repeating the end of a finished job. Only its existence counts.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

const TEXT: &str = "The job has finished with status 0.\n";

pub(super) fn is_recorded(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

pub(super) fn record(path: &Path) -> io::Result<()> {
    clear(path)?;
    File::create_new(path)?.write_all(TEXT.as_bytes())
}

pub(super) fn clear(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound && is_recorded(path) => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_file_is_recognized() {
        const STORED: &str = include_str!("../../../tests/data/stored/checkpoint.done");
        let path = std::env::temp_dir().join(format!("mos-done-{}", std::process::id()));
        fs::write(&path, STORED).unwrap();
        assert!(is_recorded(&path));
        record(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), STORED);
        clear(&path).unwrap();
        assert!(!is_recorded(&path) && clear(&path).is_ok());
    }
}
