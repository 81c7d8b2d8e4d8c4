//! What belongs to the commands and is found by its place: manual pages, completions, samples and the service.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::Command;
use clap_complete::{Shell, generate};

use crate::applets::APPLETS;
use crate::applets::common::named;

// Name and compressed contents of each file in `man/`, and of each in `conf/`.
include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The service, and what its file calls the directory of the commands.
const SERVICE: &str = "mosd.service";
const COMMANDS: &str = "/usr/local/bin/";
/// Prefixes of which service managers read the units.
const WITH_SERVICES: [&str; 2] = ["/usr", "/usr/local"];

/// Puts all that beside the directory `bin`, which commands are to call `called`. Gives where, or nothing if the directory has no such
/// place beside it.
///
/// # Errors
///
/// Names the file that cannot be written.
pub fn write(bin: &Path, called: &Path) -> io::Result<Option<PathBuf>> {
    let is_for_commands = |dir: &Path| dir.ends_with("bin") || dir.ends_with("sbin");
    let (Some(prefix), true) = (bin.parent(), is_for_commands(bin)) else {
        return Ok(None);
    };
    let share = prefix.join("share");
    for (name, compressed) in MAN {
        let section = name.rsplit('.').next().unwrap_or_default();
        put(
            &share.join(format!("man/man{section}")),
            name,
            text_of(compressed),
        )?;
    }
    let samples = share.join("doc/mos/examples");
    for (name, compressed) in CONF {
        put(&samples, name, text_of(compressed))?;
    }
    completions(&share)?;
    if called
        .parent()
        .is_some_and(|prefix| WITH_SERVICES.iter().any(|with| prefix == Path::new(with)))
    {
        let own = format!("{}/", called.display());
        let units = prefix.join("lib/systemd/system");
        let service = CONF.iter().filter(|(name, _)| *name == SERVICE);
        for (name, compressed) in service {
            put(&units, name, text_of(compressed).replace(COMMANDS, &own))?;
        }
    }
    Ok(Some(share))
}

fn text_of(compressed: &[u8]) -> String {
    let bytes = miniz_oxide::inflate::decompress_to_vec(compressed);
    String::from_utf8(bytes.expect("the build has compressed it")).expect("it is UTF-8")
}

fn put(dir: &Path, name: &str, contents: impl AsRef<[u8]>) -> io::Result<()> {
    let path = dir.join(name);
    let is_script = contents.as_ref().starts_with(b"#!");
    let mode = Permissions::from_mode(if is_script { 0o755 } else { 0o644 });
    std::fs::create_dir_all(dir)
        .and_then(|()| std::fs::write(&path, contents))
        .and_then(|()| std::fs::set_permissions(&path, mode))
        .map_err(|error| named(&path, error))
}

/// For each command by its own name, and for `mos` with all of them.
fn completions(share: &Path) -> io::Result<()> {
    let own = APPLETS.iter().filter(|applet| applet.has_own_name());
    let mut commands: Vec<Command> = own.map(|applet| (applet.command)()).collect();
    let all = APPLETS.iter().map(|applet| (applet.command)());
    commands.push(Command::new("mos").subcommands(all));
    for mut command in commands {
        let name = command.get_name().to_string();
        for (shell, dir, file) in [
            (Shell::Bash, "bash-completion/completions", name.clone()),
            (Shell::Zsh, "zsh/site-functions", format!("_{name}")),
            (
                Shell::Fish,
                "fish/vendor_completions.d",
                format!("{name}.fish"),
            ),
        ] {
            let mut script = Vec::new();
            generate(shell, &mut command, &name, &mut script);
            put(&share.join(dir), &file, script)?;
        }
    }
    Ok(())
}
