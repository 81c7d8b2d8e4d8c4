//! What `mosrun` says of checkpoints: what one has open (`-I`), and other files in place of those (`-O`).

pub mod series;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use crate::home::launch::Checkpoints;
use crate::home::saved::files::What as Single;
use crate::home::saved::tree::{Descriptor, Thing, Tree, What};
use crate::home::saved::{Checkpoint, Head};
use crate::sys::launch::plain;
use crate::sys::limits::{self, RLIMIT_NOFILE};
use crate::sys::unix;

use crate::applets::common::visible;
use crate::applets::encoding::Encoding;
use crate::applets::workers;

/// Descriptors and files, as `1=out,2=errors`; with another sign in front, that one is between them.
///
/// # Errors
///
/// In words, when it is none.
pub fn others(text: &str) -> Result<BTreeMap<i32, String>, String> {
    let first = text.chars().next().filter(|sign| !sign.is_ascii_digit());
    let list = first.map_or(text, |sign| &text[sign.len_utf8()..]);
    let parts = list.split(first.unwrap_or(','));
    let pairs = parts.map(|part| {
        let (fd, file) = part.split_once('=')?;
        let fd = fd.parse().ok().filter(|fd| *fd >= 0)?;
        (!file.is_empty()).then(|| (fd, file.to_owned()))
    });
    pairs.collect::<Option<_>>().ok_or_else(|| {
        format!("-O{text}: invalid list; expected FD=FILE pairs such as 1=output,2=errors or @1=output@2=errors")
    })
}

/// Says at once where checkpoints are wanted and cannot be written (manual).
pub fn warn(name: &str, wanted: &Checkpoints) {
    let file = wanted.file.as_deref().unwrap_or_default();
    let directory = match file.rsplit_once('/') {
        Some(("", _)) => "/",
        Some((directory, _)) => directory,
        None => ".",
    };
    let are_wanted = wanted.file.is_some() || wanted.interval > 0;
    if are_wanted && !unix::may_write(directory) {
        // Who has closed it does not want to know.
        let _ = writeln!(
            io::stderr(),
            "{name}: WARNING: no write-access in checkpoint directory!"
        );
    }
    // A restart holds both ends of a Python worker's two pipes, and each pipe itself, above the parent's fds.
    const FDS_PER_WORKER: u64 = 8;
    let workers = workers::inherited().filter(|_| are_wanted);
    let needed = workers.map_or(0, |it| FDS_PER_WORKER * u64::from(it.get()));
    if let Ok((_, hard)) = limits::own(RLIMIT_NOFILE)
        && hard < needed
    {
        let _ = writeln!(
            io::stderr(),
            "{name}: warning: a restart of this job may need {needed} open files, but \"ulimit -Hn\" is {hard}"
        );
    }
}

/// Shows what a checkpoint has open, or in RON or JSON all that it says of its program.
pub fn inspect(name: &str, file: &Path, encoding: Option<Encoding>) -> i32 {
    let shown = file.display();
    let kept = match File::open(file) {
        Ok(file) => Checkpoint::open(file),
        Err(error) => {
            eprintln!("{name}: checkpoint file {shown}: {}", plain(&error));
            return 1;
        }
    };
    let verified = kept.and_then(|kept| {
        let text = match (&kept, encoding) {
            (Checkpoint::One(saved), Some(encoding)) => encoding.encode(&saved.head)?,
            (Checkpoint::Tree(saved), Some(encoding)) => encoding.encode(&saved.tree)?,
            (Checkpoint::One(saved), None) => table(&saved.head),
            (Checkpoint::Tree(saved), None) => of_tree(&saved.tree),
        };
        print!("{text}");
        for warning in kept.warnings() {
            eprintln!("{name}: warning: {}", visible(&warning));
        }
        kept.verify()
    });
    match verified {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("{name}: {shown}: {error}");
            1
        }
    }
}

/// All processes, and what each has open.
fn of_tree(tree: &Tree) -> String {
    let mut lines = format!("Processes: {}\n", tree.members.len());
    for member in &tree.members {
        let (pid, parent) = (member.pid, member.parent);
        if member.ended.is_some() {
            lines += &format!("\nProcess {pid}, child of {parent}, has exited\n");
            continue;
        }
        lines += &format!(
            "\nProcess {pid}, child of {parent}: {}\nDirectory: {}\n{HEADS}",
            visible(&member.command),
            visible(&member.directory)
        );
        for Descriptor { fd, opened, .. } in &member.descriptors {
            let opened = &tree.opened[*opened];
            let Thing { name, what } = &tree.things[opened.thing];
            let name = visible(name);
            let what = match what {
                What::Held { bytes, .. } => {
                    format!("{name}, {bytes} bytes, stored in the checkpoint")
                }
                What::Pipe { bytes, .. } | What::NamedPipe { bytes } => {
                    format!("{name}, {bytes} bytes buffered")
                }
                What::Outside { .. } => format!("{name}, or inherited from mosrun on restart"),
                What::Socket(socket) => {
                    let bytes: u64 = socket.waiting.iter().sum();
                    format!("{name}, {bytes} bytes unread")
                }
                _ => name,
            };
            lines += &row(*fd, opened.flags, opened.position, &what);
        }
    }
    lines
}

const HEADS: &str = "  FD MODE             OFFSET FILE\n";

fn row(fd: i32, flags: u32, position: u64, what: &str) -> String {
    format!("{fd:>4} {:<10} {position:>12} {what}\n", mode(flags))
}

fn table(head: &Head) -> String {
    let needs = head.earlier.as_ref();
    let needs = needs.map(|file| format!("Needs:     {}, in the same directory\n", visible(file)));
    let mut lines = format!(
        "Program:   {} (process {})\nDirectory: {}\n{}{HEADS}",
        visible(&head.command),
        head.pid,
        visible(&head.directory),
        needs.unwrap_or_default(),
    );
    for file in &head.files {
        let path = visible(&file.path);
        if let Single::Private { bytes, .. } = file.what {
            lines += &format!(
                "{:>4} {:<10} {bytes:>12} {path}, stored in the checkpoint\n",
                "-", "private"
            );
            continue;
        }
        let what = match (&file.what, file.contents_of) {
            (Single::Unlinked { .. }, Some(first)) => format!("{path}, the same file as {first}"),
            (Single::Unlinked { bytes }, None) => {
                format!("{path}, {bytes} bytes stored in the checkpoint")
            }
            (Single::Special, _) => format!("{path}, or inherited from mosrun on restart"),
            _ => path,
        };
        lines += &row(file.fd, file.flags, file.position, &what);
    }
    lines
}

fn mode(flags: u32) -> String {
    const APPEND: u32 = 0o2000;
    let access = match flags & 3 {
        0 => "read",
        1 => "write",
        _ => "read+write",
    };
    match flags & APPEND {
        0 => access.to_owned(),
        _ => "append".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_replaced_by_number() {
        let list = |text| others(text).map(|all| all.into_iter().collect::<Vec<_>>());
        let pair = |fd: i32, file: &str| (fd, file.to_owned());
        assert_eq!(list("1=a,5=b"), Ok(vec![pair(1, "a"), pair(5, "b")]));
        assert_eq!(
            list("@1=a,c@2=b=d"),
            Ok(vec![pair(1, "a,c"), pair(2, "b=d")])
        );
        for wrong in ["", "1", "1=", "x=a", "1=a,", "1=a,,2=b"] {
            assert!(others(wrong).is_err(), "{wrong}");
        }
    }
}
