//! `mos --install`: links by which each command has its own name, and what belongs beside them.

mod beside;

use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use clap::{Arg, Command, value_parser};

use crate::applets::APPLETS;
use crate::applets::cluster;
use crate::applets::common::{fail, named, parse};

/// Its own command line, within that of `mos`.
pub fn command() -> Command {
    Command::new("mos --install")
        .about("install command symlinks, man pages, shell completions and sample files")
        .arg(Arg::new("dir").value_parser(value_parser!(PathBuf)).help(
            "Directory for the commands on the target system [default: this binary's directory]",
        ))
        .arg(
            Arg::new("root")
                .long("root")
                .value_parser(value_parser!(PathBuf))
                .help("Install under this root directory, and copy the mos binary there"),
        )
}

/// `args`: `--install` and what follows it.
pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return fail("mos", format!("cannot locate the mos binary: {error}")),
    };
    let called = match matches.get_one::<PathBuf>("dir") {
        Some(dir) => dir.clone(),
        None => program.parent().map(Path::to_path_buf).unwrap_or_default(),
    };
    let made = match matches.get_one::<PathBuf>("root") {
        Some(root) => into_root(&program, &called, root),
        None => beside_program(&program, &called),
    };
    match made {
        Ok((commands, files)) => {
            println!("mos: installed {commands} commands in {}", called.display());
            if let Some(share) = files {
                println!(
                    "mos: installed man pages, completions and samples in {}",
                    share.display()
                );
            }
            if matches
                .get_one::<PathBuf>("root")
                .is_none_or(|root| root == Path::new("/"))
                && cluster::mosd_is_replaced()
            {
                let restart = match crate::config::Paths::from_env().up_option() {
                    Some(option) => format!("mos up{option}"),
                    None => "systemctl restart mosd".into(),
                };
                println!(
                    "mos: mosd is still running the old binary; restart it ({restart}). Running processes are not affected."
                );
            }
            0
        }
        Err(error) => fail("mos", error),
    }
}

/// What was made: the number of commands, and where the rest is.
type Made = (usize, Option<PathBuf>);

fn beside_program(program: &Path, dir: &Path) -> io::Result<Made> {
    let installed = std::fs::canonicalize(dir).map_err(|error| named(dir, error))?;
    let installed = installed.join("mos");
    if program != installed && is_ours(&installed) {
        replace(program, &installed)?;
        return beside_program(&installed, dir);
    }
    let commands = links(program, dir)?;
    let dir = std::fs::canonicalize(dir)?;
    Ok((commands, beside::write(&dir, &dir)?))
}

/// Into the system whose root directory is `root`, perhaps of other machines: nothing there may refer to this one.
fn into_root(program: &Path, called: &Path, root: &Path) -> io::Result<Made> {
    let dir = root.join(called.strip_prefix("/").unwrap_or(called));
    std::fs::create_dir_all(&dir).map_err(|error| named(&dir, error))?;
    let copy = dir.join("mos");
    replace(program, &copy)?;
    let commands = links(&std::fs::canonicalize(&copy)?, &dir)?;
    Ok((commands, beside::write(&dir, called)?))
}

/// Whether this file is an earlier version of this program: our links lead to it.
fn is_ours(file: &Path) -> bool {
    let plain = std::fs::symlink_metadata(file).is_ok_and(|meta| meta.is_file());
    let link = std::fs::canonicalize(file.with_file_name("mosrun"));
    plain && link.is_ok_and(|there| there == file)
}

/// Puts a copy of `program` in the place of `file`. One that runs cannot be written to, but its name can be given to another: who runs it has
/// it as it was.
fn replace(program: &Path, file: &Path) -> io::Result<()> {
    let new = file.with_file_name(".mos-new");
    std::fs::copy(program, &new)
        .and_then(|_| std::fs::set_permissions(&new, Permissions::from_mode(0o755)))
        .and_then(|()| std::fs::rename(&new, file))
        .map_err(|error| named(file, error))
}

/// Makes (or replaces) a link in `dir` for each command with a name of its own, `mos` included unless the program is there itself. What is
/// there and no link is left alone and is an error. The number of commands.
///
/// # Errors
///
/// Names the file that cannot be made.
pub fn links(program: &Path, dir: &Path) -> io::Result<usize> {
    let dir = &std::fs::canonicalize(dir).map_err(|error| named(dir, error))?;
    let own = (program != dir.join("mos")).then_some("mos");
    let target = relative(program, dir);
    // Others ("mos at") would hide programs of the system.
    let commands = APPLETS.iter().filter(|applet| applet.has_own_name());
    let names: Vec<&str> = commands.map(|applet| applet.name).collect();
    for name in names.iter().copied().chain(own) {
        let link = dir.join(name);
        match std::fs::symlink_metadata(&link) {
            Ok(meta) if meta.is_symlink() => {
                std::fs::remove_file(&link).map_err(|error| named(&link, error))?
            }
            Ok(_) => {
                return Err(io::Error::other(format!(
                    "cannot install {}: file exists and is not a symlink; remove it or choose another directory",
                    link.display()
                )));
            }
            Err(_) => {}
        }
        symlink(&target, &link).map_err(|error| named(&link, error))?;
    }
    Ok(names.len())
}

/// How `file` is called from `dir`, both of them whole: this stays right where their root directory is another's folder.
fn relative(file: &Path, dir: &Path) -> PathBuf {
    let common = file
        .components()
        .zip(dir.components())
        .take_while(|(one, other)| one == other)
        .count();
    let up = dir.components().skip(common).map(|_| "..");
    let down = file.components().skip(common).map(|part| part.as_os_str());
    up.map(std::ffi::OsStr::new).chain(down).collect()
}

#[cfg(test)]
mod tests {
    use super::relative;
    use std::path::Path;

    #[test]
    fn links_do_not_name_the_root() {
        let called = |file: &str, dir: &str| relative(Path::new(file), Path::new(dir));
        assert_eq!(called("/usr/bin/mos", "/usr/bin"), Path::new("mos"));
        assert_eq!(
            called("/opt/mos/mos", "/usr/local/bin"),
            Path::new("../../../opt/mos/mos")
        );
    }
}
