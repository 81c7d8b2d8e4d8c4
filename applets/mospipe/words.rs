//! What a command line of mospipe wants: programs in a row, each with options of its own.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::home::launch::{Location, Options};

use crate::applets::mosrun::{self, Mistake, mistake};

/// One program of the pipeline.
#[derive(Debug, PartialEq, Eq)]
pub struct Stage {
    /// With its arguments, and where it is to run.
    pub options: Options,
    /// What it writes to its standard error goes to the next one, too.
    pub with_errors: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Wanted {
    Run(Vec<Stage>),
    Help,
    Version,
}

/// Reads the words behind the command's name. `beginning` holds for each program where nothing is said.
///
/// # Errors
///
/// What is wrong with them.
pub fn parse(beginning: &Options, args: &[OsString]) -> Result<Wanted, Mistake> {
    let mut stages: Vec<Stage> = Vec::new();
    let (mut rest, mut options) = (args, beginning.clone());
    while let Some((word, after)) = rest.split_first() {
        rest = match word.as_bytes() {
            b"--help" => return Ok(Wanted::Help),
            b"--version" | b"-V" => return Ok(Wanted::Version),
            b"--" => {
                let Some((program, after)) = after.split_first() else {
                    return mistake("missing program after --");
                };
                stages.push(stage(&mut options, beginning, program)?);
                after
            }
            [b'-', first, ..] => {
                if first.is_ascii_digit() {
                    options.start = Location::Node(mosrun::node_name(&word.as_bytes()[1..])?);
                    after
                } else {
                    letters(&mut stages, &mut options, &word.as_bytes()[1..], after)?
                }
            }
            _ => {
                stages.push(stage(&mut options, beginning, word)?);
                after
            }
        };
    }
    if options != *beginning {
        return mistake("missing program after the last options");
    }
    match stages.last() {
        None => mistake("missing programs"),
        Some(last) if last.with_errors => mistake("missing program after -e"),
        Some(_) if stages.len() == 1 => mistake(
            "expected at least two programs, each quoted as one argument: \"PROGRAM ARG...\"",
        ),
        Some(_) => Ok(Wanted::Run(stages)),
    }
}

/// One word of option letters; the words that follow it and its value.
fn letters<'a>(
    stages: &mut [Stage],
    options: &mut Options,
    word: &[u8],
    after: &'a [OsString],
) -> Result<&'a [OsString], Mistake> {
    for (index, letter) in word.iter().enumerate() {
        match letter {
            b'e' | b'E' => match stages.last_mut() {
                Some(before) => before.with_errors = true,
                None => {
                    return mistake(format!(
                        "-{} must be between two programs",
                        char::from(*letter)
                    ));
                }
            },
            b'r' | b'm' => return mosrun::valued(options, *letter, &word[index + 1..], after),
            b'h' | b'b' | b'F' | b'L' | b'l' | b'G' | b'g' => mosrun::set_flag(options, *letter)?,
            other => return mistake(format!("unknown option -{}", char::from(*other))),
        }
    }
    Ok(after)
}

/// The program of this word, with the options that were read before it; the next one begins anew.
fn stage(options: &mut Options, beginning: &Options, word: &OsStr) -> Result<Stage, Mistake> {
    let program = split(word.as_bytes()).map_err(Mistake)?;
    if program.is_empty() {
        return mistake("empty program name");
    }
    let options = std::mem::replace(options, beginning.clone());
    Ok(Stage {
        options: Options { program, ..options },
        with_errors: false,
    })
}

/// Divides at blanks, tabs, carriage returns and ends of lines. A backslash makes the next character a part of a word.
fn split(text: &[u8]) -> Result<Vec<OsString>, String> {
    let (mut words, mut word) = (Vec::new(), None::<Vec<u8>>);
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b' ' | b'\t' | b'\r' | b'\n' => words.extend(word.take()),
            b'\\' => match bytes.next() {
                Some(quoted) => word.get_or_insert_default().push(quoted),
                None => {
                    let text = String::from_utf8_lossy(text);
                    return Err(format!("trailing backslash in \"{text}\""));
                }
            },
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok(words.into_iter().map(OsString::from_vec).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(args: &[&str]) -> Result<Vec<Stage>, String> {
        let args: Vec<OsString> = args.iter().map(OsString::from).collect();
        match parse(&Options::default(), &args) {
            Ok(Wanted::Run(stages)) => Ok(stages),
            Ok(other) => panic!("{other:?}"),
            Err(Mistake(why)) => Err(why),
        }
    }

    #[test]
    fn each_program_has_its_own_options() {
        let stages = parsed(&["-3", "-L", "a b", "-e", "-m7", "c", "-rbig", "-lg", "d"]).unwrap();
        let [a, c, d] = &stages[..] else {
            panic!("{stages:?}")
        };
        assert_eq!(a.options.program, ["a", "b"]);
        assert_eq!(a.options.start, Location::Node("3".into()));
        assert_eq!((a.options.lock, a.with_errors), (Some(true), true));
        assert_eq!((c.options.needmem, c.options.lock), (Some(7), None));
        assert_eq!((&c.options.start, c.with_errors), (&Location::Home, false));
        assert_eq!(d.options.start, Location::Node("big".into()));
        assert_eq!(
            (d.options.lock, d.options.freezable),
            (Some(false), Some(false))
        );
    }

    #[test]
    fn a_backslash_quotes_any_character() {
        let words = |text: &str| split(text.as_bytes()).unwrap();
        assert_eq!(words(r"tr [a-z\ ] [A-Z+]"), ["tr", "[a-z ]", "[A-Z+]"]);
        assert_eq!(words(" a\t\tb\r\nc "), ["a", "b", "c"]);
        assert_eq!(words(r"a\\b \c \'"), [r"a\b", "c", "'"]);
        assert_eq!(words(" \n"), [""; 0]);
        assert!(split(br"a \").is_err());
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (args, why) in [
            (&[][..], "missing programs"),
            (&["a"], "two programs"),
            (&["-e", "a", "b"], "-e must be between"),
            (&["a", "b", "-e"], "after -e"),
            (&["a", "b", "-L"], "last options"),
            (&["a", " ", "b"], "empty program"),
            (&["a", "-x", "b"], "unknown option -x"),
            (&["a", "-m", "much", "b"], "number of megabytes"),
            (&["a", "-1.2.3", "b"], "invalid node"),
            (&["a", "--"], "after --"),
        ] {
            let said = parsed(args).unwrap_err();
            assert!(said.contains(why), "{args:?}: {said}");
        }
    }

    #[test]
    fn a_program_may_begin_with_a_dash() {
        let stages = parsed(&["--", "-odd x", r"\-odd"]).unwrap();
        assert_eq!(stages[0].options.program, ["-odd", "x"]);
        assert_eq!(stages[1].options.program, ["-odd"]);
    }
}
