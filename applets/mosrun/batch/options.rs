//! The options for batch jobs (`-E`, `-M`, `-i`) and node lists (`-j`).

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use crate::batch::InputMode;
use crate::home::launch::{Checkpoints, Location, Options};

use super::node_list::NodeList;
use crate::applets::mosrun::wanted::{Mistake, Wanted, mistake};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `-E`
    Native,
    /// `-M`
    Migratable,
}

#[derive(Clone, Debug, Default)]
pub struct BatchOptions {
    /// `None` for an ordinary job.
    pub(super) kind: Option<Kind>,
    pub(super) directory: Option<PathBuf>,
    pub(super) input: InputMode,
    list: Option<NodeList>,
    /// Replaces mosrun's default location, the home node.
    default_location: Option<Location>,
}

impl BatchOptions {
    /// The defaults of `mosbatch`.
    pub fn mosbatch() -> BatchOptions {
        BatchOptions {
            kind: Some(Kind::Native),
            default_location: Some(Location::Best),
            ..BatchOptions::default()
        }
    }

    pub fn is_batch_job(&self) -> bool {
        self.kind.is_some()
    }

    pub fn is_native(&self) -> bool {
        self.kind == Some(Kind::Native)
    }

    /// Parses an option without a value. Returns false if mosrun must handle it.
    pub fn parse_flag(&mut self, letter: u8) -> bool {
        match letter {
            b'i' => self.input = InputMode::Exclusive,
            b'h' => self.default_location = Some(Location::Home),
            _ => {}
        }
        letter == b'i'
    }

    /// Parses the value of `-j`.
    pub fn parse_list(&mut self, options: &mut Options, text: String) -> Result<(), Mistake> {
        options.start = self.list.insert(NodeList::parse(text)?).location();
        Ok(())
    }

    /// Parses `-E` or `-M` and the rest of its word.
    pub fn parse_kind(&mut self, letter: u8, attached: &[u8]) -> Result<(), Mistake> {
        if letter == b'M' {
            self.kind = Some(Kind::Migratable);
            self.default_location.get_or_insert(Location::Best);
        } else {
            self.kind = Some(Kind::Native);
        }
        let directory = OsStr::from_bytes(attached);
        match attached {
            [] => {}
            [b'/', ..] => self.directory = Some(directory.into()),
            _ => {
                let (letter, directory) = (char::from(letter), directory.display());
                return mistake(format!(
                    "-{letter}{directory}: the directory must be an absolute path"
                ));
            }
        }
        Ok(())
    }

    /// Checks the complete command line and applies the default location.
    pub fn finish(&self, wanted: &mut Wanted) -> Result<(), Mistake> {
        let options = match (wanted, self.kind) {
            (Wanted::Help | Wanted::Version, _) => return Ok(()),
            (_, None) if self.input == InputMode::Exclusive => {
                return mistake("-i requires -E or -M");
            }
            (_, None) => return Ok(()),
            (Wanted::Run(options) | Wanted::Queue(_, options), _) => options,
            _ => return mistake("-R and -I cannot be used with a batch job"),
        };
        let needs_mosrun = options.checkpoints != Checkpoints::default()
            || !options.private.are_none()
            || options.survives;
        if needs_mosrun && self.is_native() {
            return mistake(
                "checkpoints, -X and --survive are not available to a native batch job; use -M",
            );
        }
        if options.start == Location::Home {
            options.start = self.default_location.clone().unwrap_or_default();
        }
        Ok(())
    }

    /// The node list, unless a later option or `mosrun.conf` has replaced it.
    pub(super) fn list(&self, options: &Options) -> Option<&NodeList> {
        self.list
            .as_ref()
            .filter(|list| list.location() == options.start)
    }

    /// Whether `-j` chooses the job's node.
    pub fn has_list(&self, options: &Options) -> bool {
        self.list(options).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::applets::mosrun::batch::command_line;

    fn parse_args(args: &[OsString]) -> Result<(BatchOptions, Options), Mistake> {
        let mut job = crate::applets::mosrun::JobOptions::default();
        let mut wanted = crate::applets::mosrun::parse(Options::default(), &mut job, args)?;
        let batch = job.batch;
        batch.finish(&mut wanted)?;
        let Wanted::Run(options) = wanted else {
            panic!("{wanted:?}")
        };
        Ok((batch, options))
    }

    fn parse(line: &str) -> Result<(BatchOptions, Options), Mistake> {
        parse_args(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn the_last_location_option_applies() {
        let start = |line| parse(line).unwrap().1.start;
        assert_eq!(start("-e -t -E/tmp p"), Location::Home);
        assert_eq!(start("-M p"), Location::Best);
        assert_eq!(start("-h -M p"), Location::Home);
        let listed = |line| parse(line).map(|(batch, options)| batch.list(&options).is_some());
        assert_eq!(listed("-b -E/tmp -i -t -j10-24,26 p"), Ok(true));
        assert_eq!(listed("-j 2,big-1,10.0.0.1-10.0.0.9 -b p"), Ok(false));
    }

    #[test]
    fn invalid_options_are_refused() {
        for line in [
            "-i p",
            "-Ebin p",
            "-E -A5 p",
            "-E -X/tmp p",
            "-M -Rf",
            "-j3-2 p",
            "-j2, p",
            "-j0 p",
            "-j2- p",
            "-j1-70000 p",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn options_reach_the_remote_mosrun() {
        for line in [
            "-Lwcgz -m5 -d7 --portable --survive -Cf -N2 -A3 --tree p q",
            "-lunG --no-portable -X/tmp -- -p",
        ] {
            let (_, options) = parse(line).unwrap();
            let (_, args) = command_line::migratable(&options);
            assert_eq!(parse_args(&args[1..]).unwrap().1, options);
        }
    }
}
