//! Messages name commands as `mos ps`, because a user of `mos up` may have only that one file.

use crate::sources::{library_files, short, without_tests};

const COMMANDS: [&str; 8] = [
    "mosps",
    "mosmon",
    "mosctl",
    "mosq",
    "mosrun",
    "mosbatch",
    "mosmigrate",
    "moskillall",
];
const VERBS: [&str; 4] = ["see ", "run ", "use ", "with "];
/// The paths whose readers have all commands, or are being told how to get them.
const EXEMPT: [&str; 8] = [
    "applets/bench/",
    "applets/playground/",
    "applets/mos_autoconf.rs",
    // These adapt their advice to the installation.
    "applets/mosctl/doctor.rs",
    "applets/mosctl/doctor/managed.rs",
    "applets/up/agent/commands.rs",
    "applets/up/setup.rs",
    // Its notes are reference text.
    "src/syscall/table/",
];

fn recommends_a_link(line: &str) -> bool {
    let is_prose = line.trim_start().starts_with("//") || line.contains(".about(");
    let line = line.replace("\\\"", "").to_lowercase();
    let has = |words: String| {
        // A man page is no command.
        let mut ends = line.match_indices(&words).map(|it| it.0 + words.len());
        ends.any(|end| !line[end..].starts_with('('))
    };
    let recommends = |verb| COMMANDS.iter().any(|name| has(format!("{verb}{name}")));
    !is_prose && line.contains('"') && VERBS.iter().any(recommends)
}

#[test]
fn advice_needs_only_the_mos_command() {
    let mut found = Vec::new();
    for path in library_files() {
        let (name, text) = (short(&path), std::fs::read_to_string(&path).unwrap());
        if !EXEMPT.iter().any(|it| name.starts_with(it)) && !name.ends_with("help.rs") {
            let text = without_tests(&path, &text);
            let lines = text.lines().filter(|it| recommends_a_link(it));
            found.extend(lines.map(|it| format!("{name}: {}", it.trim())));
        }
    }
    assert!(
        found.is_empty(),
        "write \"mos NAME\":\n{}",
        found.join("\n")
    );
}
