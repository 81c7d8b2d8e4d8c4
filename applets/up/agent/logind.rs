//! Keeps mosd running where systemd-logind kills a session's processes at logout.
//!
//! mosd then runs in a scope of the user's service manager, which outlasts the user's sessions only
//! if lingering is enabled.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::Command;

use crate::config::Paths;
use crate::sys::unix;

use super::daemon::{output_of, run};
use crate::applets::up::roster;

/// In `var`: exists if `mos up` has enabled lingering.
const LINGER: &str = "up.linger";

/// A command that runs `program` beyond the end of this session, and a suffix for the user's note.
pub fn command(paths: &Paths, program: &Path) -> io::Result<(Command, String)> {
    let user = std::env::var("LOGNAME").unwrap_or_else(|_| unix::euid().to_string());
    if !settings().is_some_and(|settings| kills(&settings, &user)) {
        return Ok((Command::new(program), String::new()));
    }
    let Err(why) = linger(paths).and_then(|()| run(&mut in_scope("true".as_ref()))) else {
        let note =
            " under systemd --user, with lingering, because logind kills processes at logout";
        return Ok((in_scope(program.as_ref()), note.into()));
    };
    let problem = format!(
        "logind kills mosd at logout ({why}); as root on that machine, run \
         \"loginctl enable-linger {user}\", or add {user} to KillExcludeUsers in logind.conf"
    );
    // On node 1, the session is the user's own and continues after this command.
    match paths.etc().join(roster::FILE).exists() {
        true => Ok((Command::new(program), format!(", but {problem}"))),
        false => Err(io::Error::other(problem)),
    }
}

/// Disables lingering if `mos up` has enabled it. A failure must not prevent a node's removal.
pub fn restore(paths: &Paths) {
    if paths.var().join(LINGER).exists() {
        let _ = loginctl(&["disable-linger"]);
    }
}

fn linger(paths: &Paths) -> io::Result<()> {
    if loginctl(&["show-user", "--property=Linger"])? != "Linger=yes" {
        loginctl(&["enable-linger"])?;
        std::fs::create_dir_all(paths.var())?;
        std::fs::write(paths.var().join(LINGER), "")?;
    }
    Ok(())
}

fn loginctl(args: &[&str]) -> io::Result<String> {
    let uid = unix::euid().to_string();
    output_of(
        Command::new("loginctl")
            .arg("--no-ask-password")
            .args(args)
            .arg(uid),
    )
}

fn in_scope(program: &OsStr) -> Command {
    let mut command = Command::new("systemd-run");
    // With delegation, systemd does not stop the scope when one guest runs out of memory.
    command
        .args(["--user", "--scope", "--quiet", "--property=Delegate=yes"])
        .arg(program);
    command
}

/// logind's settings, one per line, if this process is in one of its sessions.
fn settings() -> Option<String> {
    std::env::var_os("XDG_SESSION_ID")?;
    let mut busctl = Command::new("busctl");
    busctl.args([
        "get-property",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
    ]);
    busctl.arg("org.freedesktop.login1.Manager");
    output_of(busctl.args(["KillUserProcesses", "KillOnlyUsers", "KillExcludeUsers"])).ok()
}

/// Applies the rules of logind.conf(5).
fn kills(settings: &str, user: &str) -> bool {
    const EMPTY: &str = "as 0";
    let quoted = format!("\"{user}\"");
    match settings.lines().collect::<Vec<_>>()[..] {
        [_, _, EMPTY] if user == "root" => false,
        [_, _, excluded] if excluded.contains(&quoted) => false,
        [all, EMPTY, _] => all == "b true",
        [_, only, _] => only.contains(&quoted),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::kills;

    #[test]
    fn lists_of_users_override_the_general_setting() {
        assert!(kills("b true\nas 0\nas 0", "ann"));
        assert!(!kills("b true\nas 0\nas 0", "root"));
        assert!(!kills("b false\nas 0\nas 0", "ann"));
        assert!(!kills("b true\nas 0\nas 1 \"ann\"", "ann"));
        assert!(kills("b false\nas 1 \"ann\"\nas 0", "ann"));
        assert!(!kills("b true\nas 1 \"anna\"\nas 0", "ann"));
    }
}
