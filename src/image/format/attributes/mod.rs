//! What Linux keeps of a process and its threads beside memory and files: one table, which says where each attribute is in force when
//! the process is away ([`table`]), and those of them that are a word which a call tells and sets ([`words`]). Memory has a table of its own
//! ([`marks`]).

pub(crate) mod coredump_filter;
pub mod table;
pub mod words;

use crate::image::format::vma_flags::{self, Fate};
use table::{Attribute, InForce, ROWS};

/// The attributes as text, a line each: what it is, by which calls it is set, where it is, what else is to be known.
pub fn print() -> String {
    let mut text = line("attribute", "set by", "where", "notes");
    for row in ROWS {
        text.push_str(&line(row.name, row.by, place(row), row.notes));
    }
    for row in vma_flags::ROWS.iter().filter(|row| !row.by.is_empty()) {
        let place = match row.fate {
            Fate::Travels | Fate::Advised(..) => "travels",
            Fate::Kernels => "each",
            Fate::Stays(_) => "stays",
        };
        text.push_str(&line(row.name, row.by, place, row.notes));
    }
    text
}

fn line(name: &str, by: &str, place: &str, notes: &str) -> String {
    let line = format!("{name:<34} {by:<36} {place:<8} {notes}");
    format!("{}\n", line.trim_end())
}

fn place(row: &Attribute) -> &'static str {
    match row.place {
        InForce::Travels => "travels",
        InForce::Home => "home",
        InForce::Stays(_) => "stays",
    }
}

/// Whether these words say that an attribute keeps its process at home: so they hold for as long as it has that.
pub fn keeps_home(why: &str) -> bool {
    ROWS.iter()
        .any(|row| matches!(row.place, InForce::Stays(words) if words == why))
}
