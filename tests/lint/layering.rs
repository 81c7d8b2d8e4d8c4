//! Layers import only what docs/internals/architecture.md allows, and subsystems stay separate.

use std::collections::{BTreeMap, BTreeSet};

use crate::imports;
use crate::imports::Needs;
use crate::sources::{code, library_files, rust_files, short, top, without_tests};

/// Layer to what it may import, from the table.
fn table() -> BTreeMap<String, BTreeSet<String>> {
    let text = std::fs::read_to_string(top().join("docs/internals/architecture.md")).unwrap();
    let mut lines = text
        .lines()
        .skip_while(|line| *line != "| module | may import |");
    assert!(lines.next().is_some(), "the table of layers is missing");
    lines
        .skip(1)
        .take_while(|line| line.starts_with('|'))
        .map(|line| {
            let mut cells = line.trim_matches('|').split('|').map(str::trim);
            let layer = cells.next().unwrap().to_string();
            let names = cells.next().unwrap().split(',').map(str::trim);
            let allowed = names.filter(|name| !name.is_empty());
            (layer, allowed.map(str::to_string).collect())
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

fn is_within(module: &str, parent: &str) -> bool {
    module == parent || module.starts_with(&format!("{parent}::"))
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
fn layers_import_only_what_the_table_allows() {
    let table = table();
    let mut wrong = Vec::new();
    for path in library_files() {
        let (name, module) = (short(&path), imports::name(&path));
        let layer = module.split("::").next().unwrap();
        // The most specific row sorts last.
        let Some((row, allowed)) = table.iter().rfind(|(row, _)| is_within(&module, row)) else {
            wrong.push(format!("{name}: the table has no layer {layer}"));
            continue;
        };
        let text = std::fs::read_to_string(&path).unwrap();
        let used: BTreeSet<String> = imported(&without_tests(&path, &text)).into_iter().collect();
        for other in used {
            let is_layer = table.contains_key(&other);
            if is_layer && other != layer && !allowed.contains(&other) {
                wrong.push(format!("{name}: {row} must not import {other}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_layer_is_in_the_table() {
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

/// The modules whose first-level directories are subsystems. The first match applies.
const ROLES: [&str; 4] = ["guest", "home::warden", "home", "node"];

/// Per role: the type that holds all its state, and the modules below it that may name that type.
const WHOLE_STATE: [(&str, &str, &[&str]); 3] = [
    ("src/node", "Server", &["server"]),
    (
        "src/home/warden",
        "Warden",
        &["mod.rs", "compat.rs", "server", "lifecycle"],
    ),
    (
        "src/guest",
        "Guest",
        &["mod.rs", "compat.rs", "dispatch", "lifecycle"],
    ),
];

/// Each module of `applets` is one subsystem, except for the two that are split here.
fn command_part(module: &str) -> &str {
    match module.split_once("::") {
        Some(("mosmon", inner)) if is_within(inner, "web") => "mosmon::web",
        // These start one job, for mosrun itself and for command lists.
        Some(("mosrun", _)) => "mosrun::*",
        Some((command, _)) => command,
        None => module,
    }
}

fn subsystem_of(module: &str) -> Option<String> {
    if let Some(inner) = module.strip_prefix("applets::") {
        return Some(format!("applets::{}", command_part(inner)));
    }
    let role = ROLES.iter().find(|role| is_within(module, role))?;
    let first = module[role.len()..].split("::").nth(1)?;
    let name = format!("{role}::{first}");
    let directory = top().join("src").join(name.replace("::", "/"));
    directory.is_dir().then_some(name)
}

/// The imports that are part of a cycle between subsystems.
fn cycles(modules: &Needs, subsystem_of: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let (mut subsystems, mut edges) = (Needs::new(), Vec::new());
    for (module, imports) in modules {
        let Some(from) = subsystem_of(module) else {
            continue;
        };
        let needs = subsystems.entry(from.clone()).or_default();
        for import in imports {
            if let Some(to) = subsystem_of(import).filter(|to| *to != from) {
                needs.insert(to.clone());
                edges.push((from.clone(), to, format!("{module} imports {import}")));
            }
        }
    }
    edges.retain(|(from, to, _)| reached(to, &subsystems).contains(from.as_str()));
    edges.into_iter().map(|(_, _, text)| text).collect()
}

#[test]
fn only_cycles_between_subsystems_are_reported() {
    let find = |imports: [(&str, &str); 4]| {
        let needs = imports.map(|(from, to)| (from.to_owned(), [to.to_owned()].into()));
        cycles(&needs.into(), |module| Some(module[..1].to_owned()))
    };
    assert!(find([("a1", "a2"), ("a2", "a1"), ("b1", "a1"), ("b2", "b1")]).is_empty());
    assert_eq!(
        find([("a1", "b1"), ("a2", "a1"), ("b1", "b2"), ("b2", "a2")]),
        ["a1 imports b1", "b2 imports a2"]
    );
    assert_eq!(subsystem_of("guest::fs::cache").unwrap(), "guest::fs");
    assert_eq!(subsystem_of("home::mover::job").unwrap(), "home::mover");
    assert_eq!(subsystem_of("applets::up::agent").unwrap(), "applets::up");
}

#[test]
fn subsystems_have_no_import_cycles() {
    let wrong = cycles(&imports::of_library(), subsystem_of);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Each file counts as a part too, so a shared directory cannot import an operation.
#[test]
fn the_parts_of_the_migration_engine_have_no_import_cycles() {
    let modules = imports::of_library();
    for parent in ["image::", "home::mover::"] {
        let part = |module: &str| Some(module.strip_prefix(parent)?.split("::").next()?.to_owned());
        let wrong = cycles(&modules, part);
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}

#[test]
fn subsystems_do_not_name_the_whole_state() {
    let mut wrong = Vec::new();
    for (role, name, allowed) in WHOLE_STATE {
        for path in rust_files(role) {
            let file = short(&path);
            let module = file[role.len() + 1..].split('/').next().unwrap();
            let text = std::fs::read_to_string(&path).unwrap();
            let names_it = |line| {
                code(line)
                    .replace("ToMosd::Warden", "")
                    .split(|c: char| !c.is_alphanumeric() && c != '_')
                    .any(|word| word == name)
            };
            if !allowed.contains(&module) && text.lines().any(names_it) {
                wrong.push(format!("{file} names {name}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
