//! A user's groups on this node.
//!
//! A static binary cannot load NSS modules, so `getent` and `id` do the lookups. The files are read
//! only on systems that lack these commands.

use std::io;
use std::path::Path;
use std::process::Command;

use crate::config::read_table;
use crate::sys::job;

/// Gives this process the credentials that `uid` would have after logging in.
pub fn switch_to(uid: u32) -> io::Result<()> {
    let passwd = output_of("getent", &["passwd", &uid.to_string()])?
        .unwrap_or_else(|| read_table(Path::new("/etc/passwd")));
    let (name, gid) =
        find_user(&passwd, uid).ok_or_else(|| io::Error::other("no such user on that node"))?;
    let groups: Vec<u32> = match output_of("id", &["-G", "--", name])? {
        Some(text) => text.split_whitespace().flat_map(str::parse).collect(),
        None => memberships(&read_table(Path::new("/etc/group")), name)
            .chain([gid])
            .collect(),
    };
    if groups.is_empty() {
        return Err(io::Error::other(format!("\"id -G {name}\" failed")));
    }
    job::set_credentials(uid, gid, &groups)
}

/// A command's output: empty if it fails, `None` if it is not installed.
fn output_of(program: &str, args: &[&str]) -> io::Result<Option<String>> {
    match Command::new(program).args(args).output() {
        Ok(out) if out.status.success() => Ok(Some(String::from_utf8_lossy(&out.stdout).into())),
        Ok(_) => Ok(Some(String::new())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn entries(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table.lines().map(|line| line.split(':').collect())
}

/// The user's name and primary group.
fn find_user(passwd: &str, uid: u32) -> Option<(&str, u32)> {
    entries(passwd).find_map(|fields| match fields[..] {
        [name, _, id, gid, ..] if id.parse() == Ok(uid) => Some((name, gid.parse().ok()?)),
        _ => None,
    })
}

fn memberships(groups: &str, user: &str) -> impl Iterator<Item = u32> {
    entries(groups).filter_map(move |fields| match fields[..] {
        [_, _, gid, members] if members.split(',').any(|name| name == user) => gid.parse().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_fields_match() {
        let passwd = "anna:x:70:7::/:\n\nann:x:7:8::/:\n";
        assert_eq!(find_user(passwd, 7), Some(("ann", 8)));
        assert_eq!(find_user(passwd, 8), None);
        assert!(memberships("a:x:1:anna\nb:x:2:bob,ann\nann:x:3:", "ann").eq([2]));
    }
}
