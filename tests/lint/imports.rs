//! Which modules of the package need which others, by the paths that stand in them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::sources::{code, library_files, short, without_tests};

/// The modules below a directory, by their paths from there (`home::mover`), with their texts. The one at the top, which lists them all, is left out.
pub type Texts = BTreeMap<String, String>;

/// Each module, with the others that it needs.
pub type Needs = BTreeMap<String, BTreeSet<String>>;

/// The whole paths that stand in one module.
#[derive(Default)]
struct Paths {
    /// Of what it uses.
    used: Vec<String>,
    /// Of what it only hands on (`pub use`), by the names that others know.
    handed_on: BTreeMap<String, String>,
}

/// What each module of the library needs, those of the commands included.
pub fn of_library() -> Needs {
    let files = library_files();
    needs(&files.iter().map(|path| (name(path), text(path))).collect())
}

/// A module needs those that define what it uses. What others get through one that only hands it on is not needed by that one.
pub fn needs(texts: &Texts) -> Needs {
    let paths: BTreeMap<&str, Paths> = texts
        .iter()
        .map(|(module, text)| (module.as_str(), paths(module, text, texts)))
        .collect();
    let needs = |(module, all): (&&str, &Paths)| {
        let defined = all.used.iter().filter_map(|path| definer(path, &paths));
        let others = defined.filter(|other| other != module);
        ((*module).to_string(), others.map(str::to_string).collect())
    };
    paths.iter().map(needs).collect()
}

fn text(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap();
    let kept = without_tests(path, &text);
    kept.lines().map(|line| code(line) + "\n").collect()
}

/// The path of the module in this file.
pub fn name(path: &Path) -> String {
    let file = short(path);
    let inner = file.trim_start_matches("src/");
    let inner = inner.trim_end_matches(".rs").trim_end_matches("/mod");
    inner.replace('/', "::")
}

fn paths(module: &str, text: &str, texts: &Texts) -> Paths {
    let mut paths = Paths::default();
    let mut rest = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let (before, after) = line.split_once("use ").unwrap_or((line, ""));
        let hands_on = before.starts_with("pub") && before.ends_with(' ');
        if after.is_empty() || !hands_on && !before.trim().is_empty() {
            // The names of its own modules are no paths.
            if !line.ends_with(';') || !line.contains("mod ") {
                rest += line;
                rest += "\n";
            }
            continue;
        }
        let mut tree = after.to_string();
        while !tree.contains(';') {
            tree += lines.next().expect("a use line has an end");
        }
        for path in branches(tree.trim_end_matches(';')) {
            let last = path.rsplit("::").next().unwrap();
            let (path, known_as) = path.split_once(" as ").unwrap_or((&path, last));
            match whole(module, path, texts) {
                Some(whole) if hands_on => {
                    paths.handed_on.insert(known_as.to_string(), whole);
                }
                whole => paths.used.extend(whole),
            }
        }
    }
    for path in rest.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)) {
        let first = path.split("::").next().unwrap();
        if let Some(path) = paths.handed_on.get(first) {
            paths.used.push(path.clone());
        } else if path.contains("::") {
            paths.used.extend(whole(module, path, texts));
        }
    }
    paths
}

/// Each path of `a::{b, c::{d, e}}`.
fn branches(tree: &str) -> Vec<String> {
    let tree = tree.trim();
    let Some((head, rest)) = tree.split_once('{') else {
        return vec![tree.trim_end_matches("::self").to_string()];
    };
    let inner = rest.rsplit_once('}').unwrap().0;
    let mut depth = 0;
    let parts = inner.split(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let parts = parts.map(str::trim).filter(|part| !part.is_empty());
    parts
        .flat_map(|part| branches(&format!("{head}{part}")))
        .collect()
}

/// A path that stands in `module`, from the top; `None` for what other crates have.
fn whole(module: &str, path: &str, texts: &Texts) -> Option<String> {
    if let Some(rest) = path.strip_prefix("crate::") {
        return Some(rest.to_string());
    }
    let (mut from, mut path) = (module, path.trim_start_matches("self::"));
    while let Some(rest) = path.strip_prefix("super::") {
        from = from.rsplit_once("::").map_or("", |(parent, _)| parent);
        path = rest;
    }
    let inside = |name: &str| {
        format!("{from}::{name}")
            .trim_start_matches("::")
            .to_string()
    };
    let first = path.split("::").next().unwrap();
    (from != module || texts.contains_key(&inside(first))).then(|| inside(path))
}

/// The module that defines what this path names.
fn definer<'a>(path: &str, paths: &BTreeMap<&'a str, Paths>) -> Option<&'a str> {
    let (mut module, mut named) = (path, "");
    loop {
        if let Some((module, found)) = paths.get_key_value(module) {
            return match found.handed_on.get(named) {
                Some(further) => definer(further, paths),
                None => Some(module),
            };
        }
        (module, named) = module.rsplit_once("::")?;
    }
}
