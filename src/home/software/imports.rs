//! Finds the modules that a Python source imports when it is loaded. This module does no I/O.
//!
//! It reads lines rather than syntax, which suffices for a prediction in any version of the language.

/// A module, or a name in one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Import {
    /// The number of leading dots.
    pub level: usize,
    pub names: Vec<String>,
}

impl Import {
    fn new(module: &str, member: Option<&str>) -> Import {
        let names = module.split('.').chain(member).filter(|it| !it.is_empty());
        Import {
            level: module.len() - module.trim_start_matches('.').len(),
            names: names.map(str::to_owned).collect(),
        }
    }
}

/// Whether the block that an unindented line begins runs later, or never.
fn is_deferred(line: &str) -> bool {
    let begins = |word: &&str| line.starts_with(word);
    let contains = |word: &&str| line.contains(word);
    ["def ", "async ", "class "].iter().any(begins)
        || line.starts_with("if ") && ["TYPE_CHECKING", "__name__"].iter().any(contains)
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

/// The first word of each item, which drops an `as` clause.
fn items(list: &str) -> impl Iterator<Item = &str> {
    let items = list.split([',', '(', ')']);
    items.filter_map(|it| it.split([' ', '\\', ';']).find(|word| !word.is_empty()))
}

pub(super) fn of(source: &str) -> Vec<Import> {
    let (mut found, mut lines, mut is_skipped) = (Vec::new(), source.lines(), false);
    while let Some(line) = lines.next() {
        if line.starts_with(|it: char| it.is_alphabetic() || it == '_') {
            is_skipped = is_deferred(line);
        }
        let start = line.trim_start();
        if is_skipped || !start.starts_with("import ") && !start.starts_with("from ") {
            continue;
        }
        let mut text = without_comment(line).to_owned();
        let mut is_open = text.contains("import (") && !text.contains(')');
        while (is_open || text.ends_with('\\'))
            && let Some(next) = lines.next().map(without_comment)
        {
            is_open &= !next.contains(')');
            text.extend([" ", next]);
        }
        if let Some(list) = text.strip_prefix("import ") {
            found.extend(items(list).map(|it| Import::new(it, None)));
        } else if let Some((module, list)) = text["from".len()..].split_once(" import ") {
            found.extend(items(list).map(|it| Import::new(module.trim(), Some(it))));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imported(source: &str) -> Vec<String> {
        let name = |it: &Import| ".".repeat(it.level) + &it.names.join(".");
        of(source).iter().map(name).collect()
    }

    #[test]
    fn all_forms_of_the_statement_are_read() {
        let source = "import a.b as c, d\nfrom . import e\nfrom ..f.g import (h,  # i\n    j as k)\n\
                      from l import m, \\\n    n\nfrom o import *\nfrom here on\nimport #\nfrom #";
        let expected = ["a.b", "d", ".e", "..f.g.h", "..f.g.j", "l.m", "l.n", "o.*"];
        assert_eq!(imported(source), expected);
    }

    #[test]
    fn only_statements_that_run_on_import_count() {
        let source = "try:\n    import a\nexcept E:\n    import b\ndef f(\n):\n    import c\n\n\
                      if TYPE_CHECKING:\n    import d\nelse:\n    import e\nclass G:\n    import h";
        assert_eq!(imported(source), ["a", "b", "e"]);
    }
}
