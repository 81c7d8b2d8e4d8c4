//! The nodes: of this cluster, their numbers, and those of partners.

use std::io::{self, BufRead, Write};
use std::path::PathBuf;

use crate::config::partners::{self, DEFAULT_PRIORITY, Partner, relation_line, with_relation};
use crate::config::{ConfigError, Lookup, NodeMap, UserView, check_aliases};

use super::Session;
use super::ask::{Lines, number};
use crate::applets::mos_autoconf;

impl<R: BufRead, W: Write> Session<R, W> {
    /// 4.2: which nodes are in this cluster.
    pub fn nodes(&mut self) -> io::Result<()> {
        let file = self.paths.map();
        let mut advanced = false;
        loop {
            let lines = match Lines::read(&file) {
                Ok(lines) => lines,
                Err(why) => return self.talk.say(&format!("  {why}")),
            };
            advanced |= lines.data(0).iter().any(|line| line.contains('='));
            self.list("Nodes of this cluster", &lines.data(0))?;
            let more = if advanced {
                "a - add an alias (another address of a node)"
            } else {
                "a - discover nodes on the subnet (mos_autoconf)\n+ - advanced options: distant nodes, aliases"
            };
            self.talk.say(&format!(
                "n - add nodes\nd NUMBER - remove a line\n{more}\nq - back"
            ))?;
            match self.talk.choice()?.as_str() {
                "q" | "" => return Ok(()),
                "n" => self.new_nodes(lines, advanced)?,
                "+" => advanced = true,
                "a" if advanced => self.new_alias(lines)?,
                "a" => self.find_nodes()?,
                choice => {
                    if let Some(index) = self.index(choice, lines.data(0).len())? {
                        self.save_map(with_removed(lines, 0, index))?;
                    }
                }
            }
        }
    }

    /// Asks until there is such a host; empty for just <Enter>.
    fn ask_node(&mut self, question: &str) -> io::Result<String> {
        let hosts = self.hosts();
        loop {
            let name = self.talk.ask(question)?;
            match hosts.address(&name) {
                Err(why) if !name.is_empty() => self.talk.say(&format!("  {why}"))?,
                _ => return Ok(name),
            }
        }
    }

    fn new_nodes(&mut self, mut lines: Lines, advanced: bool) -> io::Result<()> {
        let first = self.ask_node("First node of the range (address or host name)")?;
        if first.is_empty() {
            return Ok(());
        }
        let count = self.talk.ask_until(
            "Number of nodes (with consecutive addresses)",
            "1",
            number(1, 1 << 24),
        )?;
        let near = !advanced || !self.talk.yes(distant_question(count), false)?;
        lines.add(format!("{first} {count}{}", if near { " p" } else { "" }));
        self.save_map(lines)
    }

    fn new_alias(&mut self, mut lines: Lines) -> io::Result<()> {
        let other = self.talk.ask("Alias address")?;
        let node = self.ask_node("Main address or host name of the node")?;
        lines.add(format!("{other}={node}"));
        self.save_map(lines)
    }

    fn save_map(&mut self, lines: Lines) -> io::Result<()> {
        let file = self.paths.map();
        let partners_dir = self.paths.partners();
        let hosts = self.hosts();
        let check = |text: &str| {
            let words = |error: ConfigError| error.to_string();
            let map = NodeMap::parse(text, &file, &hosts).map_err(words)?;
            let partners = Partner::read_all(&partners_dir, &hosts).map_err(words)?;
            check_aliases(&map, &partners, &file).map_err(words)
        };
        self.changed |= self.talk.save_checked(&file, &lines.text(), check)?;
        Ok(())
    }

    fn find_nodes(&mut self) -> io::Result<()> {
        if self.image {
            return self
                .talk
                .say("  Discovery works only on a running node, not for a root image.");
        }
        if let Err(error) = mos_autoconf::converse(&mut self.talk) {
            if error.kind() == io::ErrorKind::UnexpectedEof {
                return Err(error);
            }
            self.talk.say(&format!("  {error}"))?;
        }
        Ok(())
    }

    /// The nodes' numbers.
    pub fn numbers(&mut self) -> io::Result<()> {
        let file = self.paths.userview();
        let hosts = self.hosts();
        let check = |text: &str| {
            let view = UserView::parse(text, &file, &hosts).map(drop);
            view.map_err(|error| error.to_string())
        };
        loop {
            let mut lines = match Lines::read(&file) {
                Ok(lines) => lines,
                Err(why) => return self.talk.say(&format!("  {why}")),
            };
            self.list(
                "Node numbers (first number, first node, count)",
                &lines.data(0),
            )?;
            self.talk.say("n - add numbers\na - number all nodes of this cluster from 1\nd NUMBER - remove a line\nq - back")?;
            let lines = match self.talk.choice()?.as_str() {
                "q" | "" => return Ok(()),
                "n" => {
                    let first = self.talk.ask("First number")?;
                    let node = self.ask_node("First node (address or host name)")?;
                    let count = self.talk.ask_or("Number of nodes", "1")?;
                    lines.add(format!("{first} {node} {count}"));
                    lines
                }
                "a" => match self.renumbered() {
                    Ok(text) => {
                        lines.replace(&text);
                        lines
                    }
                    Err(error) => {
                        self.talk.say(&format!("  {error}"))?;
                        continue;
                    }
                },
                choice => match self.index(choice, lines.data(0).len())? {
                    Some(index) => with_removed(lines, 0, index),
                    None => continue,
                },
            };
            self.changed |= self.talk.save_checked(&file, &lines.text(), check)?;
        }
    }

    /// What the file is to say when this cluster's nodes are numbered from 1.
    fn renumbered(&self) -> Result<String, ConfigError> {
        let hosts = self.hosts();
        let map = NodeMap::read(&self.paths.map(), &hosts)?;
        UserView::renumbered(&mos_autoconf::number_all(&map), &self.paths, &hosts)
    }

    /// 4.3: the other clusters.
    pub fn partners(&mut self) -> io::Result<()> {
        let dir = self.paths.partners();
        loop {
            let names = partners::names(&dir).unwrap_or_default();
            let shown: Vec<String> = names.iter().map(|name| self.summary(name)).collect();
            let shown: Vec<&str> = shown.iter().map(String::as_str).collect();
            self.list("Partner clusters", &shown)?;
            self.talk.say(
                "n - add a partner\nNUMBER - edit a partner\nd NUMBER - remove a partner\nq - back",
            )?;
            let choice = self.talk.choice()?;
            match choice.as_str() {
                "q" | "" => return Ok(()),
                "n" => self.new_partner()?,
                choice if choice.starts_with('d') => {
                    if let Some(index) = self.index(choice, names.len())? {
                        self.remove_partner(&names[index])?;
                    }
                }
                choice => match choice.parse::<usize>() {
                    Ok(number) if (1..=names.len()).contains(&number) => {
                        self.partner(&names[number - 1])?;
                    }
                    _ => self.no_choice(choice)?,
                },
            }
        }
    }

    fn remove_partner(&mut self, name: &str) -> io::Result<()> {
        let file = self.partner_file(name);
        match self.fits_map(name, None) {
            Ok(()) => {
                self.changed |= self.talk.remove(&file)?;
                Ok(())
            }
            Err(why) => self.talk.say(&format!("  NOT removed: {why}")),
        }
    }

    /// Whether the map's aliases are right when partner `name` is as here, or is no more. A map that is not there or is wrong for itself
    /// is no matter of partners.
    fn fits_map(&self, name: &str, partner: Option<Partner>) -> Result<(), String> {
        let (file, hosts) = (self.paths.map(), self.hosts());
        let (Ok(map), Ok(mut partners)) = (
            NodeMap::read(&file, &hosts),
            Partner::read_all(&self.paths.partners(), &hosts),
        ) else {
            return Ok(());
        };
        let before = check_aliases(&map, &partners, &file).is_ok();
        partners.retain(|other| other.name != name);
        partners.extend(partner);
        let after = check_aliases(&map, &partners, &file);
        after.or_else(|why| if before { Err(why.to_string()) } else { Ok(()) })
    }

    fn partner_file(&self, name: &str) -> PathBuf {
        self.paths.partners().join(name)
    }

    fn read_partner(&self, name: &str, text: &str) -> Result<Partner, String> {
        Partner::parse(name, text, &self.partner_file(name), &self.hosts())
            .map_err(|error| error.to_string())
    }

    fn summary(&self, name: &str) -> String {
        let lines = Lines::read(&self.partner_file(name));
        match lines.and_then(|lines| self.read_partner(name, &lines.text())) {
            Ok(partner) => format!("{name}: {} ({})", partner.description, terms(&partner)),
            Err(why) => format!("{name}: INVALID: {why}"),
        }
    }

    fn save_partner(&mut self, name: &str, text: &str) -> io::Result<()> {
        let read = self
            .read_partner(name, text)
            .and_then(|partner| self.fits_map(name, Some(partner)));
        self.changed |= self
            .talk
            .save_checked(&self.paths.partners().join(name), text, |_| read.clone())?;
        Ok(())
    }

    fn new_partner(&mut self) -> io::Result<()> {
        let name = self.talk.ask("Cluster name (one word)")?;
        if let Err(why) = partners::check_name(&name) {
            return self.talk.say(&format!("  {why}"));
        }
        if self.partner_file(&name).exists() {
            return self.talk.say(&format!("  {name} already exists"));
        }
        let description = self.talk.ask("Short description")?;
        let mut text = format!(
            "{description}\n{}\n",
            relation_line(DEFAULT_PRIORITY, true, true)
        );
        if let Some(range) = self.ask_partner_range()? {
            text += &(range + "\n");
        }
        self.save_partner(&name, &text)?;
        if self.partner_file(&name).exists() {
            self.partner(&name)?;
        }
        Ok(())
    }

    fn ask_partner_range(&mut self) -> io::Result<Option<String>> {
        let first = self.ask_node("First node of a range (address or host name)")?;
        if first.is_empty() {
            return Ok(None);
        }
        let count = self.talk.ask_until(
            "Number of nodes (with consecutive addresses)",
            "1",
            number(1, 1 << 24),
        )?;
        let near = !self.talk.yes(distant_question(count), true)?;
        Ok(Some(format!("{first} {count} 1 1 {}", u8::from(near))))
    }

    /// One partner: its nodes, relation and priority.
    fn partner(&mut self, name: &str) -> io::Result<()> {
        let file = self.partner_file(name);
        loop {
            let read = Lines::read(&file).and_then(|lines| {
                let text = lines.text();
                Ok((self.read_partner(name, &text)?, lines, text))
            });
            let Ok((partner, mut lines, text)) = read else {
                return self.talk.say(&format!(
                    "  {}; edit or remove the file",
                    self.summary(name)
                ));
            };
            let header_lines = partners::Header::locate(&text).relation;
            self.list(&self.summary(name), &lines.data(header_lines))?;
            self.talk.say("n - add nodes\nd NUMBER - remove nodes\nr - migration permissions\np - priority\nt - description\nq - back")?;
            let text = match self.talk.choice()?.as_str() {
                "q" | "" => return Ok(()),
                "n" => match self.ask_partner_range()? {
                    Some(range) => {
                        lines.add(range);
                        lines.text()
                    }
                    None => continue,
                },
                "r" => {
                    let go = self
                        .talk
                        .yes("Allow migration to this partner", partner.can_go)?;
                    let take = self
                        .talk
                        .yes("Accept guests from this partner", partner.can_take)?;
                    related(&text, partner.priority, go, take)
                }
                "p" => {
                    let old = partner.priority.to_string();
                    let question = "Priority (0 to 65535; lower values take precedence)";
                    let new = self.talk.ask_until(question, &old, number(0, 65535))?;
                    related(&text, new as u16, partner.can_go, partner.can_take)
                }
                "t" => {
                    let description = self.talk.ask_or("Description", &partner.description)?;
                    partners::with_description(&text, &description).unwrap_or(text)
                }
                choice => match self.index(choice, lines.data(header_lines).len())? {
                    Some(index) => with_removed(lines, header_lines, index).text(),
                    None => continue,
                },
            };
            self.save_partner(name, &text)?;
        }
    }
}

fn related(text: &str, priority: u16, go: bool, take: bool) -> String {
    let line = relation_line(priority, go, take);
    // The file was read a moment ago and has that line.
    with_relation(text, &line).unwrap_or_default()
}

fn terms(partner: &Partner) -> String {
    let way = match (partner.can_go, partner.can_take) {
        (true, true) => "migration in both directions",
        (true, false) => "outgoing migration only",
        (false, true) => "incoming migration only",
        (false, false) => "monitoring only",
    };
    format!("priority {}, {way}", partner.priority)
}

fn distant_question(count: u32) -> &'static str {
    if count == 1 {
        "Is this node distant (on a slow network)"
    } else {
        "Are these nodes distant (on a slow network)"
    }
}

fn with_removed(mut lines: Lines, skip: usize, index: usize) -> Lines {
    lines.remove(skip, index);
    lines
}
