//! The nodes that mosd has seen go down, as empty files that any job can look up cheaply.
//!
//! This is only a hint: a node that went down while mosd was not running has no file.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::PathBuf;

use super::Paths;

const PREFIX: &str = "down-";

fn file(paths: &Paths, node: IpAddr) -> PathBuf {
    paths.var().join(format!("{PREFIX}{node}"))
}

pub(crate) fn list(paths: &Paths) -> io::Result<HashSet<IpAddr>> {
    let mut nodes = HashSet::new();
    for entry in fs::read_dir(paths.var())? {
        let name = entry?.file_name();
        let address = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        nodes.extend(address.and_then(|address| address.parse::<IpAddr>().ok()));
    }
    Ok(nodes)
}

pub(crate) fn contains(paths: &Paths, node: impl Into<IpAddr>) -> bool {
    file(paths, node.into()).exists()
}

pub(crate) fn insert(paths: &Paths, node: impl Into<IpAddr>) -> io::Result<()> {
    File::create(file(paths, node.into())).map(drop)
}

pub(crate) fn remove(paths: &Paths, node: impl Into<IpAddr>) -> io::Result<()> {
    match fs::remove_file(file(paths, node.into())) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_has_the_nodes_that_are_down_and_no_other_file() {
        let root = std::env::temp_dir().join(format!("mos-down-nodes-{}", std::process::id()));
        let paths = Paths::under(&root);
        fs::create_dir_all(paths.var()).unwrap();
        File::create(paths.var().join("down-time")).unwrap();
        let [down, up] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        insert(&paths, down).unwrap();
        insert(&paths, up).unwrap();
        remove(&paths, up).unwrap();
        let listed = list(&paths);
        fs::remove_dir_all(root).unwrap();
        assert_eq!(listed.unwrap(), HashSet::from([down]));
    }
}
