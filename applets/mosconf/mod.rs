//! mosconf: the files of a node, or of a stored root image, by questions and answers.

mod batch;
mod encryption;
mod nodes;
mod password;
mod policies;
mod queue;

use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::path::PathBuf;

use crate::config::{Hosts, Paths};
use crate::wire::client::Client;
use crate::wire::control::{Admin, FromMosd, ToMosd};
use clap::Command;

use crate::applets::common::{fail, parse};
use crate::applets::dialog::{self as ask, Dialog};
use crate::applets::output::Output;

/// What can be configured, in the order in which it is best done.
const MENU: &str = "
1 - Which nodes are in this cluster
2 - Authentication (the secret)
3 - Logical node numbering
4 - Partner clusters
5 - Processor speed
6 - Freezing policies
7 - Parameters of mosrun
8 - Private temporary files
9 - Miscellaneous policies
10 - Queue policies
11 - Batch jobs
12 - Encryption
q - Exit";

pub fn command() -> Command {
    Command::new("mosconf")
        .about("configure this node or a root image interactively")
        .version(env!("MOS_VERSION"))
}

pub fn run(args: &[OsString]) -> i32 {
    if let Err(status) = parse(command(), args) {
        return status;
    }
    match converse(io::stdin().lock(), Output) {
        Ok(()) => 0,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => fail(
            "mosconf",
            "unexpected end of input; the unfinished change was not saved",
        ),
        Err(error) => fail("mosconf", error),
    }
}

/// A conversation about one node's files.
pub struct Session<R, W> {
    paths: Paths,
    /// They are not those of a running node.
    image: bool,
    talk: Dialog<R, W>,
    changed: bool,
}

fn converse<R: BufRead, W: Write>(input: R, output: W) -> io::Result<()> {
    let mut talk = Dialog::new(input, output);
    talk.say("Press <Enter> to configure this node, or enter the directory of a root image.")?;
    let root = match talk.ask("Directory") {
        // Nothing was asked for.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
        other => other?,
    };
    let image = !root.is_empty();
    let paths = if image {
        Paths::under(std::path::absolute(&root)?)
    } else {
        Paths::from_env()
    };
    if image {
        check_image(&root, &paths).map_err(io::Error::other)?;
    }
    let mut session = Session {
        paths,
        image,
        talk,
        changed: false,
    };
    let ended = session.menu();
    session.finish()?;
    ended
}

/// Whether a root image is at `root`, and all that is to be read and written is in it: a link that begins with "/" would lead to this
/// machine's own files. (`var` is of no concern here.)
fn check_image(root: &str, paths: &Paths) -> Result<(), String> {
    if !paths.root().join("etc").is_dir() {
        return Err(format!(
            "{root} is not a root image: it has no \"etc\" directory"
        ));
    }
    let entries = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files = vec![paths.etc(), paths.partners()];
    files.extend(entries(paths.etc()).map(|entry| entry.path()));
    files.extend(entries(paths.partners()).map(|entry| entry.path()));
    let top = std::fs::canonicalize(paths.root()).map_err(|error| format!("{root}: {error}"))?;
    for file in files.into_iter().filter(|file| *file != paths.var()) {
        let inside = std::fs::canonicalize(&file).is_ok_and(|real| real.starts_with(&top));
        if !inside && std::fs::symlink_metadata(&file).is_ok() {
            return Err(format!(
                "{} is a dangling symlink or points outside the root image; configure its target instead, or make the link relative",
                file.display()
            ));
        }
    }
    Ok(())
}

impl<R: BufRead, W: Write> Session<R, W> {
    fn menu(&mut self) -> io::Result<()> {
        self.directories()?;
        loop {
            self.talk.say(MENU)?;
            match self.talk.choice()?.as_str() {
                "1" => self.nodes()?,
                "2" => self.password()?,
                "3" => self.numbers()?,
                "4" => self.partners()?,
                "5" => self.speed()?,
                "6" => self.freezing()?,
                "7" => self.mosrun()?,
                "8" => self.private()?,
                "9" => self.miscellaneous()?,
                "10" => self.queue()?,
                "11" => self.batch()?,
                "12" => self.encryption()?,
                "q" => return Ok(()),
                "" => {}
                other => self.no_choice(other)?,
            }
        }
    }

    /// Makes the directories that a node needs. What cannot be written can still be looked at.
    fn directories(&mut self) -> io::Result<()> {
        let var = self.paths.var();
        // In an image, a link leads to what will be there on a node.
        let var = match std::fs::read_link(&var) {
            Ok(to) if self.image => self.paths.root().join(to.strip_prefix("/").unwrap_or(&to)),
            Ok(to) => self.paths.etc().join(to),
            Err(_) => var,
        };
        for dir in [self.paths.partners(), var] {
            if let Err(error) = std::fs::create_dir_all(&dir) {
                let what = format!("  cannot create {}: {error}", dir.display());
                self.talk.say(&what)?;
            }
        }
        Ok(())
    }

    fn no_choice(&mut self, choice: &str) -> io::Result<()> {
        self.talk.say(&format!("  invalid choice \"{choice}\""))
    }

    /// Names are those of the root that is configured.
    fn hosts(&self) -> Hosts {
        Hosts::of(&self.paths)
    }

    fn list(&mut self, title: &str, lines: &[&str]) -> io::Result<()> {
        self.talk.say(&format!("\n{title}:"))?;
        if lines.is_empty() {
            self.talk.say("  (none)")?;
        }
        for (index, line) in lines.iter().enumerate() {
            self.talk.say(&format!("  {}) {line}", index + 1))?;
        }
        Ok(())
    }

    /// The line that "d NUMBER" means, from 0; what is no such choice is said to be none.
    fn index(&mut self, choice: &str, lines: usize) -> io::Result<Option<usize>> {
        let number = choice
            .strip_prefix('d')
            .map(str::trim)
            .and_then(|text| text.parse::<usize>().ok());
        match number {
            Some(number) if (1..=lines).contains(&number) => Ok(Some(number - 1)),
            _ => self.no_choice(choice).map(|()| None),
        }
    }

    /// Tells a running mosd; a stored image's nodes have to be told one by one.
    fn finish(&mut self) -> io::Result<()> {
        if !self.changed {
            return Ok(());
        }
        if self.image {
            return self
                .talk
                .say("Run mossetpe on every running node that uses this image.");
        }
        let Ok(mut client) = Client::connect(&self.paths) else {
            return self
                .talk
                .say("mosd is not running; start it with \"mosd\".");
        };
        match client.ask(&ToMosd::Admin(Admin::Reread { wait: false })) {
            Ok(FromMosd::Result(_)) => self.talk.say("The new configuration is in effect."),
            Ok(_) => Err(crate::applets::cluster::unexpected()),
            Err(error) => self.talk.say(&format!(
                "The previous configuration remains in effect: {error}"
            )),
        }
    }
}
