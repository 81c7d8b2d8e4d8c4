//! `partners/*`: the other clusters with which this one shares processors, one file each.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use super::lines::{check_address, data_lines, number, read_text, without_comment};
use super::{ConfigError, Lookup, Range};

/// Longest name of a partner: it is the name of its file.
pub const MAX_NAME: usize = 128;
/// Priority of a partner that is new.
pub const DEFAULT_PRIORITY: u16 = 50;

/// Another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partner {
    /// What we call it: its file's name.
    pub name: String,
    pub description: String,
    /// The lower the better; our own cluster has 0.
    pub priority: u16,
    /// Processes from here may go there.
    pub can_go: bool,
    /// Guests from there are taken.
    pub can_take: bool,
    pub ranges: Vec<Range>,
}

impl Partner {
    /// Reads all partners of a directory, in the order of their names; none when it is not there. Files whose names begin with a
    /// dot or end with `~` are left to editors.
    ///
    /// # Errors
    ///
    /// Names file, line and what is wrong.
    pub fn read_all(dir: &Path, lookup: &dyn Lookup) -> Result<Vec<Partner>, ConfigError> {
        let mut partners = Vec::new();
        for name in names(dir)? {
            let file = dir.join(&name);
            let text = read_text(&file)?.unwrap_or_default();
            partners.push(Partner::parse(&name, &text, &file, lookup)?);
        }
        Ok(partners)
    }

    /// The partner that `text` describes; `file` is for messages.
    ///
    /// # Errors
    ///
    /// As [`Partner::read_all`].
    pub fn parse(
        name: &str,
        text: &str,
        file: &Path,
        lookup: &dyn Lookup,
    ) -> Result<Partner, ConfigError> {
        let wrong = |line: usize, what: String| ConfigError::new(file, line, what);
        check_name(name).map_err(|what| wrong(0, what))?;
        let header = Header::locate(text);
        let description = text
            .lines()
            .nth(header.description - 1)
            .ok_or_else(|| {
                wrong(
                    0,
                    "is empty: its first line must describe the cluster".into(),
                )
            })?
            .trim()
            .to_string();
        let terms = without_comment(text.lines().nth(header.relation - 1).unwrap_or_default());
        let (priority, can_go, can_take) =
            relation(terms).map_err(|what| wrong(header.relation, what))?;
        let mut partner = Partner {
            name: name.to_string(),
            description,
            priority,
            can_go,
            can_take,
            ranges: Vec::new(),
        };
        for (line, data) in data_lines(text).filter(|(line, _)| *line > header.relation) {
            let range = range(data, lookup).map_err(|what| wrong(line, what))?;
            if partner.ranges.iter().any(|other| other.overlaps(&range)) {
                return Err(wrong(
                    line,
                    format!(
                        "the range starting at {} overlaps another range",
                        range.first
                    ),
                ));
            }
            partner.ranges.push(range);
        }
        Ok(partner)
    }

    /// Whether a node belongs to it.
    pub fn contains(&self, node: Ipv4Addr) -> bool {
        self.ranges.iter().any(|range| range.contains(node))
    }

    /// All its nodes.
    pub fn nodes(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        self.ranges.iter().flat_map(Range::nodes)
    }
}

/// The numbers, from 1, of the two lines that precede the ranges. A file may end before them.
pub(crate) struct Header {
    description: usize,
    pub(crate) relation: usize,
}

impl Header {
    /// Skips comments and blank lines. If nothing else precedes the relation, the first line is
    /// the description, which may therefore be empty or begin with `#`.
    pub(crate) fn locate(text: &str) -> Header {
        let mut data = data_lines(text);
        let (first, content) = data.next().unwrap_or((1, ""));
        let (second, next) = data.next().unwrap_or((first + 1, ""));
        let is_numeric = content
            .split_whitespace()
            .all(|field| field.parse::<i64>().is_ok());
        if first > 1 && is_numeric && relation(next).is_err() {
            Header {
                description: 1,
                relation: first,
            }
        } else {
            Header {
                description: first,
                relation: second,
            }
        }
    }
}

/// The line with a partner's priority and permissions.
pub fn relation_line(priority: u16, can_go: bool, can_take: bool) -> String {
    format!("{priority} {} {}", u8::from(can_go), u8::from(can_take))
}

/// The text of a partner's file with another [`relation_line`].
///
/// # Errors
///
/// When there is no such line.
pub fn with_relation(text: &str, line: &str) -> Result<String, String> {
    replace_line(text, Header::locate(text).relation, line)
        .ok_or_else(|| "the line with the priority is missing".into())
}

/// The text of a partner's file with another description; `None` if `text` is empty.
pub(crate) fn with_description(text: &str, description: &str) -> Option<String> {
    replace_line(text, Header::locate(text).description, description)
}

fn replace_line(text: &str, number: usize, line: &str) -> Option<String> {
    let mut lines: Vec<&str> = text.lines().collect();
    *lines.get_mut(number - 1)? = line;
    Some(lines.join("\n") + "\n")
}

/// Names of the partners' files, in order.
///
/// # Errors
///
/// When the directory cannot be read.
pub fn names(dir: &Path) -> Result<Vec<String>, ConfigError> {
    let cannot = |error: io::Error| ConfigError::new(dir, 0, format!("cannot be read: {error}"));
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(cannot(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry
            .map_err(cannot)?
            .file_name()
            .into_string()
            .map_err(|name| {
                ConfigError::new(&dir.join(name), 0, "the file name is not valid UTF-8")
            })?;
        if !name.starts_with('.') && !name.ends_with('~') {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Refuses what cannot be a partner's name.
///
/// # Errors
///
/// In words.
pub fn check_name(name: &str) -> Result<(), String> {
    let plain = |c: char| !c.is_whitespace() && !c.is_control() && c != '/';
    if name.is_empty() || name.starts_with('.') || name.ends_with('~') || !name.chars().all(plain) {
        return Err(format!(
            "invalid cluster name \"{name}\": use one word that does not begin with a dot"
        ));
    }
    if name.len() > MAX_NAME {
        return Err(format!(
            "cluster name is too long (at most {MAX_NAME} characters)"
        ));
    }
    Ok(())
}

fn relation(line: &str) -> Result<(u16, bool, bool), String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [priority, can_go, can_take] = fields[..] else {
        return Err("must be \"priority can-send can-accept\", such as \"50 1 1\", after one line that describes the cluster".into());
    };
    let priority = number(priority, "the priority", 0, 65535)? as u16;
    let flag = |text, name| number(text, name, 0, 1).map(|n| n == 1);
    Ok((
        priority,
        flag(can_go, "can-send")?,
        flag(can_take, "can-accept")?,
    ))
}

/// One range: first node, count, two obsolete fields that are 1, proximate.
pub fn range(data: &str, lookup: &dyn Lookup) -> Result<Range, String> {
    let fields: Vec<&str> = data.split_whitespace().collect();
    let [host, count, one, other, proximate] = fields[..] else {
        return Err("must be \"address-or-host count 1 1 proximate\"".into());
    };
    if one != "1" || other != "1" {
        return Err(format!(
            "the third and fourth fields must be 1, not \"{one}\" and \"{other}\""
        ));
    }
    let first = lookup.address(host)?;
    check_address(first)?;
    Range::new(
        first,
        number(count, "the number of nodes", 1, 1 << 24)?,
        number(proximate, "the last field (proximate)", 0, 1)? == 1,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Hosts;

    fn parse(text: &str) -> Result<Partner, String> {
        let hosts = Hosts::parse("10.2.0.1 lab");
        Partner::parse("lab", text, Path::new("/p/lab"), &hosts).map_err(|error| error.to_string())
    }

    #[test]
    fn a_partner_has_a_description_a_relation_and_ranges() {
        let partner =
            parse("The lab # of physics\n40 1 0 # as agreed\nlab 10 1 1 0\n\n10.3.0.1 1 1 1 1\n")
                .unwrap();
        assert_eq!(partner.description, "The lab # of physics");
        assert_eq!(
            (partner.priority, partner.can_go, partner.can_take),
            (40, true, false)
        );
        assert!(partner.contains(Ipv4Addr::new(10, 2, 0, 10)));
        assert!(!partner.contains(Ipv4Addr::new(10, 2, 0, 11)));
        assert!(partner.ranges[1].proximate);
        assert_eq!(partner.nodes().count(), 11);
    }

    #[test]
    fn comments_and_blank_lines_may_surround_the_description() {
        for (head, description) in [
            ("# note\n\nLab\n", "Lab"),
            ("Lab\n\n  # note\n", "Lab"),
            ("# note\n1 0 1\n", "1 0 1"),
            ("1 0 1\n", "1 0 1"),
            ("# Lab\n", "# Lab"),
            ("# Lab\n# note\n", "# Lab"),
            ("\n", ""),
        ] {
            for ranges in ["", "lab 3 1 1 0\n"] {
                let text = format!("{head}40 1 0\n{ranges}");
                let mut expected = parse(&format!("New\n40 1 0\n{ranges}")).unwrap();
                assert_eq!(
                    parse(&with_description(&text, "New").unwrap()).unwrap(),
                    expected
                );
                expected.description = description.into();
                assert_eq!(parse(&text).unwrap(), expected);
                assert_eq!(
                    with_relation(&text, "7 0 0").unwrap(),
                    format!("{head}7 0 0\n{ranges}")
                );
            }
        }
    }

    #[test]
    fn mistakes_are_named_with_their_line() {
        let error = |text| parse(text).unwrap_err();
        assert!(error("").starts_with("/p/lab: is empty"));
        assert!(error("x\n50 1").starts_with("/p/lab:2: must be \"priority"));
        assert!(error("# note\nx\n\n50 1").starts_with("/p/lab:4: must be"));
        assert!(error("# x\n50 1\nlab 3 1 1 0").starts_with("/p/lab:2: must be"));
        assert!(error("x\n70000 1 1").contains("priority \"70000\""));
        assert!(error("x\n50 1 2").contains("/p/lab:2: can-accept \"2\""));
        assert!(error("x\n50 1 1\n10.0.0.1 3").starts_with("/p/lab:3: must be"));
        assert!(error("x\n50 1 1\n10.0.0.1 3 0 1 1").contains("must be 1"));
        assert!(error("x\n50 1 1\n10.0.0.1 3 1 1 1\n10.0.0.3 3 1 1 1").contains("/p/lab:4:"));
        assert!(check_name("two words").is_err() && check_name(&"x".repeat(129)).is_err());
    }

    #[test]
    fn the_relation_can_be_changed_alone() {
        let text = "x\n50 1 1\n10.0.0.1 3 1 1 1\n";
        assert_eq!(
            with_relation(text, &relation_line(7, true, false)).unwrap(),
            "x\n7 1 0\n10.0.0.1 3 1 1 1\n"
        );
        assert!(with_relation("x\n", "7 1 0").is_err());
    }
}
