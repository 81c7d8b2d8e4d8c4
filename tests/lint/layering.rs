//! Rooms import only what the table in docs/internals/architecture.md allows.

use std::collections::{BTreeMap, BTreeSet};

use crate::imports;
use crate::imports::Needs;
use crate::sources::{code, rust_files, short, top, without_tests};

/// Room to what it may import, from the table.
fn table() -> BTreeMap<String, BTreeSet<String>> {
    let text = std::fs::read_to_string(top().join("docs/internals/architecture.md")).unwrap();
    let mut lines = text
        .lines()
        .skip_while(|line| *line != "| module | may import |");
    assert!(lines.next().is_some(), "the table of rooms is missing");
    lines
        .skip(1)
        .take_while(|line| line.starts_with('|'))
        .map(|line| {
            let mut cells = line.trim_matches('|').split('|').map(str::trim);
            let room = cells.next().unwrap().to_string();
            let names = cells.next().unwrap().split(',').map(str::trim);
            let allowed = names.filter(|name| !name.is_empty());
            (room, allowed.map(str::to_string).collect())
        })
        .collect()
}

/// First path segments behind each `crate::`, also of grouped imports.
fn imported(text: &str) -> Vec<String> {
    let flat: String = text.lines().map(|line| code(line) + " ").collect();
    let mut found = Vec::new();
    for part in flat.split("crate::").skip(1) {
        if let Some(group) = part.strip_prefix('{') {
            found.extend(group_heads(group));
        } else {
            found.push(word(part));
        }
    }
    found
}

fn word(text: &str) -> String {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    text[..end.unwrap_or(text.len())].to_string()
}

/// The first segments of the entries of `{a::b, c::{d, e}}`, given the text behind the opening brace.
fn group_heads(text: &str) -> Vec<String> {
    let mut heads = Vec::new();
    let mut depth = 0;
    let mut start = true;
    for (at, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => start = true,
            _ if start && !c.is_whitespace() => {
                heads.push(word(&text[at..]));
                start = false;
            }
            _ => {}
        }
    }
    heads
}

#[test]
fn grouped_imports_are_understood() {
    let text = "use crate::{a::{b, c}, d};\n// crate::e\nlet x = crate::f::g(\"crate::h\");";
    assert_eq!(imported(text), ["a", "d", "f"]);
}

#[test]
fn rooms_import_only_what_the_table_allows() {
    let table = table();
    let mut wrong = Vec::new();
    for path in rust_files("src") {
        let name = short(&path);
        let room = name.trim_start_matches("src/").split('/').next().unwrap();
        if room == "lib.rs" {
            continue;
        }
        let Some(allowed) = table.get(room) else {
            wrong.push(format!("{name}: the table has no room {room}"));
            continue;
        };
        let text = std::fs::read_to_string(&path).unwrap();
        let used: BTreeSet<String> = imported(&without_tests(&path, &text)).into_iter().collect();
        for other in used {
            let is_room = table.contains_key(&other);
            if is_room && other != room && !allowed.contains(&other) {
                wrong.push(format!("{name}: {room} must not import {other}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_room_is_in_the_table() {
    let table = table();
    for entry in std::fs::read_dir(top().join("src")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().to_string();
        assert!(
            name == "lib.rs" || table.contains_key(&name),
            "{name} is missing in the table of docs/internals/architecture.md"
        );
    }
}

/// All that a module needs, by way of others too.
fn reached<'a>(from: &'a str, needs: &'a Needs) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        let others = needs[module].iter().map(String::as_str);
        next.extend(others.filter(|other| seen.insert(*other)));
    }
    seen
}

#[test]
fn what_a_module_needs_is_found() {
    let texts = [
        (
            "a",
            "mod b;\nmod c;\npub use b::{One, Two as Second};\nfn f() { c::d() }\n",
        ),
        (
            "a::b",
            "use std::io;\nuse super::c::{\n    self, e::{F, G},\n};\n",
        ),
        (
            "a::c",
            "use crate::a::Second;\nfn d() -> super::super::x::Y {}\n",
        ),
        ("x", "pub use crate::a::One;\nfn z(one: One) {}\n"),
    ];
    let texts = texts.map(|(name, text)| (name.to_string(), text.to_string()));
    let needs = imports::needs(&texts.into());
    let found = needs.into_iter().map(|(name, others)| {
        let others: Vec<String> = others.into_iter().collect();
        format!("{name}: {}", others.join(" "))
    });
    let found: Vec<String> = found.collect();
    assert_eq!(found, ["a: a::c", "a::b: a::c", "a::c: a::b x", "x: a::b"]);
}

#[test]
fn no_module_needs_itself_by_way_of_others() {
    let mut wrong = Vec::new();
    for top in ["src", "applets"] {
        let needs = imports::of(top);
        for (module, others) in &needs {
            let back = others
                .iter()
                .filter(|other| reached(other, &needs).contains(module.as_str()));
            wrong
                .extend(back.map(|other| format!("{top}: {module} needs {other}, which needs it")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
