//! What a launcher's command line, environment and MCA files have set.

use std::collections::HashMap;
use std::path::PathBuf;

/// In ascending order of precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    SystemFile,
    UserFile,
    Environment,
    CommandLine,
}

/// A parameter has the name of its environment variable, and an option its name with one dash.
#[derive(Default)]
pub struct Settings {
    values: HashMap<String, (String, Source)>,
    ranks: u32,
    programs: usize,
}

impl Settings {
    /// The number of ranks on the command line; 0 if the launcher chooses it.
    pub fn ranks(&self) -> u32 {
        self.ranks
    }

    pub fn set_ranks(&mut self, ranks: u32) {
        self.ranks = ranks;
    }

    pub fn has_one_program(&self) -> bool {
        self.programs == 1
    }

    pub fn get(&self, name: &str) -> Option<(&str, Source)> {
        let (value, source) = self.values.get(name)?;
        Some((value, *source))
    }

    /// Whether any of these names, separated by spaces, is set.
    pub fn has_any(&self, names: &str) -> bool {
        names
            .split_whitespace()
            .any(|name| self.get(name).is_some())
    }

    pub fn set(&mut self, name: &str, value: &str, source: Source) {
        if self.get(name).is_none_or(|(_, earlier)| earlier <= source) {
            self.values.insert(name.into(), (value.into(), source));
        }
    }

    /// Reads `OPTION... PROGRAM ARG... [: OPTION... PROGRAM ARG...]...`. Launchers have hundreds of
    /// options, so `is_program` tells the value of an unknown one from the program.
    pub fn read_arguments(&mut self, words: &[impl AsRef<str>], is_program: impl Fn(&str) -> bool) {
        for part in words.split(|word| word.as_ref() == ":") {
            let mut words = part.iter().map(AsRef::as_ref).peekable();
            while let Some(word) = words.next_if(|word| word.starts_with('-') && *word != "--") {
                let option = word.trim_start_matches('-');
                let is_value = |word: &&str| {
                    option.ends_with("mca") || !(word.starts_with('-') || is_program(word))
                };
                let (option, first) = option
                    .split_once('=')
                    .unwrap_or_else(|| (option, words.next_if(is_value).unwrap_or_default()));
                let mut second = || words.next().unwrap_or_default();
                let (name, value) = match (option, first.split_once('=')) {
                    ("n" | "np" | "c" | "N", _) => {
                        self.ranks = self.ranks.saturating_add(first.parse().unwrap_or(0));
                        ("-np".into(), first)
                    }
                    ("mca" | "gmca" | "omca", _) => (format!("OMPI_MCA_{first}"), second()),
                    ("pmixmca" | "gpmixmca", _) => (format!("PMIX_MCA_{first}"), second()),
                    ("prtemca", _) => (format!("PRTE_MCA_{first}"), second()),
                    ("x" | "env" | "genv", Some((name, value))) => (name.into(), value),
                    ("env" | "genv", None) => (first.into(), second()),
                    _ => (format!("-{option}"), first),
                };
                self.set(&name, value, Source::CommandLine);
            }
            self.programs += usize::from(words.peek().is_some());
        }
    }

    /// Reads an MCA file of `project`, such as `OMPI`. Files for `--tune` contain options.
    pub fn read_file(&mut self, project: &str, text: &str, source: Source) {
        for line in text.trim_start_matches('\u{feff}').lines() {
            let line = line.split('#').next().unwrap_or_default().trim();
            if line.starts_with('-') {
                self.read_arguments(&line.split_whitespace().collect::<Vec<_>>(), |_| false);
            } else if let Some((name, value)) = line.split_once('=') {
                let name = format!("{project}_MCA_{}", name.trim());
                self.set(&name, value.trim().trim_matches('"'), source);
            }
        }
    }

    /// The MCA files that the user has named, in descending order of precedence.
    pub fn named_files(&self) -> Vec<PathBuf> {
        const NAMES: &str = "-tune -am OMPI_MCA_mca_base_envar_file_prefix \
            OMPI_MCA_mca_base_param_file_prefix OMPI_MCA_mca_base_param_files OMPI_MCA_mca_param_files";
        let lists = NAMES.split_whitespace().filter_map(|name| self.get(name));
        let files = lists.flat_map(|(list, _)| list.split([',', ':']));
        files.map(PathBuf::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_counted_up_to_each_program() {
        for (line, ranks) in [
            ("-np 4 job -n 100", 4),
            ("--oversubscribe job -n 100", 0),
            ("--bind-to none --mca btl self -x A --np=3 job", 3),
            ("-genv A 1 -genv B=2 -n 2 job -n 9 : -n 3 job", 5),
            ("-np", 0),
        ] {
            let mut settings = Settings::default();
            settings.read_arguments(&line.split(' ').collect::<Vec<_>>(), |it| it == "job");
            assert_eq!(settings.ranks(), ranks, "{line}");
        }
    }
}
