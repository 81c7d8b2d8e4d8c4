//! Creates the default directories for frozen processes and private files.
//!
//! Other configured directories are left to the administrator, because a missing one may mean that
//! its filesystem is not mounted.

use std::fs::{self, DirBuilder, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::Path;

use crate::config::private::{self, Whose};
use crate::config::{Config, freeze};

/// Does nothing under `MOSIX_ROOT`, since such a node must not change the rest of the machine.
pub fn create_default_directories(config: &Config) {
    if !config.paths.is_system() {
        return;
    }
    let default = Path::new(freeze::DEFAULT_DIR);
    if config.freeze.places().iter().any(|(dir, _)| dir == default) {
        create(default, 0o700, config.freeze.uid);
    }
    let default = Path::new(private::DEFAULT_DIR);
    let mut places = Whose::ALL.iter().filter_map(|it| config.private.place(*it));
    if places.any(|place| place.dir == default) {
        create(default, 0o1777, None);
    }
}

/// An existing directory keeps its owner and mode.
fn create(dir: &Path, mode: u32, owner: Option<u32>) {
    let created = DirBuilder::new()
        .mode(0o700)
        .create(dir)
        .and_then(|()| chown(dir, owner, None))
        .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(mode)));
    match created {
        Ok(()) => log::info!("created {}", dir.display()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => log::warn!("cannot create {}: {error}", dir.display()),
    }
}
