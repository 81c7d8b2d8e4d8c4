//! Notes on the modes that prevent migration.

use crate::wire::report::Report;

/// How many nodes a note names.
const MAX_NAMES: usize = 20;

/// A test, the mode's effect, and the command that ends it.
type Mode = (fn(&Report) -> bool, &'static str, &'static str);

#[rustfmt::skip]
const MODES: [Mode; 4] = [
    (|it| it.stay, "automatic migration is disabled", "nostay"),
    (|it| it.lstay, "automatic migration of a node's own processes is disabled", "nolstay"),
    (|it| it.block, "guests and batch jobs are blocked", "noblock"),
    (|it| it.isolated, "other clusters are disconnected", "rejoin"),
];

/// One note for each mode that any of the named nodes has set.
pub fn notes(nodes: &[(&str, &Report)]) -> Vec<String> {
    let note = |(is_set, effect, command): Mode| {
        let mut names = nodes.iter().filter(|it| is_set(it.1)).map(|it| it.0);
        let listed = names
            .by_ref()
            .take(MAX_NAMES)
            .collect::<Vec<_>>()
            .join(", ");
        let more = match names.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        (!listed.is_empty())
            .then(|| format!("{effect} on {listed}{more} (undo it with mos ctl {command})"))
    };
    MODES.into_iter().filter_map(note).collect()
}
