//! A user's account and login session on this node.
//!
//! A static binary cannot load NSS modules, so `getent` and `id` do the lookups. The files are read
//! only on systems that lack these commands.

use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use crate::config::read_table;
use crate::sys::{job, socket};

const SESSION_TIMEOUT: Duration = Duration::from_secs(25);

/// A login session, which lasts until this is dropped.
pub struct Session {
    _input: ChildStdin,
}

/// Gives this process the credentials that `uid` would have after logging in.
pub fn switch_to(uid: u32) -> io::Result<Option<Session>> {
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
    let shadow = output_of("getent", &["shadow", name])?
        .unwrap_or_else(|| read_table(Path::new("/etc/shadow")));
    if has_expired(
        &shadow,
        name,
        UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / 86_400,
    ) {
        return Err(io::Error::other("the account has expired"));
    }
    let has_logind = Path::new("/run/systemd/seats").exists();
    let warn = |error: &io::Error| log::warn!("cannot open a login session for {name}: {error}");
    let session = has_logind
        .then(|| open_session(name).inspect_err(warn).ok())
        .flatten();
    job::set_credentials(uid, gid, &groups).map(|()| session)
}

/// While the user has a session, logind provides the runtime directory and does not remove the user's
/// shared memory. A static binary cannot load PAM modules, so runuser(1) opens it.
fn open_session(name: &str) -> io::Result<Session> {
    let mut child = Command::new("setsid")
        .args(["-f", "runuser", "-l", "-s", "/bin/cat", "--", name])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let pipes = child.stdin.take().zip(child.stdout.take());
    child.wait()?;
    let (mut input, mut output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    // PAM modules may print messages before cat echoes this byte.
    input.write_all(&[0])?;
    let mut byte = [1];
    while byte != [0] {
        if !socket::wait_readable(&output, SESSION_TIMEOUT)? {
            return Err(io::ErrorKind::TimedOut.into());
        }
        output.read_exact(&mut byte)?;
    }
    Ok(Session { _input: input })
}

/// Whether the account has reached its expiration date, or the end of its password's inactivity
/// period; see shadow(5). `today` is in days since the epoch.
fn has_expired(shadow: &str, user: &str, today: u64) -> bool {
    entries(shadow)
        .filter(|fields| fields[0] == user)
        .any(|fields| {
            let days = |at: usize| fields.get(at)?.parse::<u32>().ok().map(u64::from);
            let inactive = || Some(days(2).filter(|it| *it > 0)? + days(4)? + days(6)?);
            days(7).is_some_and(|end| today >= end) || inactive().is_some_and(|end| today > end)
        })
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
    fn accounts_expire_by_date_or_by_inactivity() {
        let shadow = "a:!:10:0:99999:7:::\nb:x:10:0:99999:7::20:\nc:x:10:0:5:7:4::\n";
        let expired = |today| ["a", "b", "c", "d"].map(|user| has_expired(shadow, user, today));
        assert_eq!(expired(19), [false; 4]);
        assert_eq!(expired(20), [false, true, true, false]);
    }

    #[test]
    fn only_whole_fields_match() {
        let passwd = "anna:x:70:7::/:\n\nann:x:7:8::/:\n";
        assert_eq!(find_user(passwd, 7), Some(("ann", 8)));
        assert_eq!(find_user(passwd, 8), None);
        assert!(memberships("a:x:1:anna\nb:x:2:bob,ann\nann:x:3:", "ann").eq([2]));
    }
}
