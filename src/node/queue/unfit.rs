//! The nodes that have recently failed to start this home's batch jobs, for `mosctl doctor`.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use crate::config::Paths;

const KEPT: Duration = Duration::from_secs(24 * 3600);
const MAX_CHARS: usize = 200;

fn directory(paths: &Paths) -> PathBuf {
    paths.var().join("unfit")
}

pub fn note(paths: &Paths, node: Ipv4Addr, uid: u32, why: &str) -> io::Result<()> {
    let why: String = why
        .chars()
        .filter(|it| !it.is_control())
        .take(MAX_CHARS)
        .collect();
    let text = format!("node {node} could not start a batch job of user {uid}: {why}");
    log::warn!("{text}");
    fs::create_dir_all(directory(paths))?;
    fs::write(directory(paths).join(node.to_string()), text)
}

/// The last failure of each node.
pub fn unfit_nodes(paths: &Paths) -> Vec<String> {
    let describe = |file: fs::DirEntry| {
        let age = file
            .metadata()
            .ok()?
            .modified()
            .ok()?
            .elapsed()
            .unwrap_or_default();
        let text = fs::read_to_string(file.path()).ok()?;
        (age < KEPT).then(|| format!("{text} ({} min ago)", age.as_secs() / 60))
    };
    fs::read_dir(directory(paths))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(describe)
        .collect()
}
