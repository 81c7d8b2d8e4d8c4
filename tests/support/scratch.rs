//! Temporary directories.

use std::path::{Path, PathBuf};

use mos::sys::spawn::fresh;

use super::MOS;

/// A directory that goes when this does.
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn new(name: &str) -> Scratch {
        // Tests in different pid namespaces can have the same pid.
        let name = format!("mos-{name}-{:x}", mos::sys::unix::random_u64() >> 24);
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Scratch(path)
    }

    /// Copies the binary under test here, where other users can run it too.
    pub fn copy_mos(&self) -> PathBuf {
        let copy = self.0.join("mos");
        // Not `fs::copy`: a child of another thread could inherit the fd, and exec would fail with ETXTBSY.
        assert!(
            fresh("install")
                .arg(MOS)
                .arg(&copy)
                .status()
                .unwrap()
                .success()
        );
        copy
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
