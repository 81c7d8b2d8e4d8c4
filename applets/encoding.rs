//! Machine-readable output: the `--ron` and `--json` options. `docs/monitoring.md` lists the fields.

use std::io;

use clap::{Arg, ArgAction, ArgMatches};
use serde::Serialize;

use crate::applets::common::pretty;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Ron,
    Json,
}

impl Encoding {
    /// Both options, of which the last one given applies. `help` describes `--ron`.
    pub fn args(help: &'static str) -> [Arg; 2] {
        let option = |name| Arg::new(name).long(name).action(ArgAction::SetTrue);
        [
            option("ron").help(help),
            option("json")
                .help("Like --ron, but in JSON")
                .overrides_with("ron"),
        ]
    }

    pub fn selected(matches: &ArgMatches) -> Option<Encoding> {
        match matches.get_flag("json") {
            true => Some(Encoding::Json),
            false => matches.get_flag("ron").then_some(Encoding::Ron),
        }
    }

    pub fn option(self) -> &'static str {
        match self {
            Encoding::Ron => "--ron",
            Encoding::Json => "--json",
        }
    }

    /// Indented text that ends with a newline.
    pub fn encode(self, value: &impl Serialize) -> io::Result<String> {
        match self {
            Encoding::Ron => pretty(value),
            Encoding::Json => Ok(escape_controls(&serde_json::to_string_pretty(value)?) + "\n"),
        }
    }
}

/// JSON allows DEL and the C1 control characters in strings, but terminals interpret them.
fn escape_controls(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '\u{7f}'..='\u{9f}' => escaped += &format!("\\u{:04x}", u32::from(character)),
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_no_control_characters() {
        let json = Encoding::Json.encode(&"\x1b\x7f\u{9b}é").unwrap();
        assert_eq!(json, "\"\\u001b\\u007f\\u009bé\"\n");
    }
}
