//! Questions and answers: typed by a person, or by a script that has them ready.

use std::io::{self, BufRead, Write};
use std::path::Path;

use crate::config::{read_text, save};

/// A conversation. The end of the answers ends it ([`io::ErrorKind::UnexpectedEof`]); what was saved before stays.
pub struct Dialog<R, W> {
    input: R,
    output: W,
}

impl<R: BufRead, W: Write> Dialog<R, W> {
    pub fn new(input: R, output: W) -> Dialog<R, W> {
        Dialog { input, output }
    }

    /// Says something.
    pub fn say(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.output, "{text}")
    }

    /// Asks, and gives the answer without surrounding blanks: empty for just <Enter>.
    pub fn ask(&mut self, question: &str) -> io::Result<String> {
        self.ask_when(question, || Ok(()))
    }

    /// As [`Dialog::ask`]; the answer is read when `ready` says so.
    pub fn ask_when(
        &mut self,
        question: &str,
        mut ready: impl FnMut() -> io::Result<()>,
    ) -> io::Result<String> {
        loop {
            write!(self.output, "{question}: ")?;
            self.output.flush()?;
            ready()?;
            let mut line = Vec::new();
            if self.input.read_until(b'\n', &mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match String::from_utf8(line) {
                Ok(line) => return Ok(line.trim().to_string()),
                Err(_) => self.say("  invalid UTF-8; please try again")?,
            }
        }
    }

    /// Asks for a line of a menu. Where the answers end there, all is said.
    pub fn choice(&mut self) -> io::Result<String> {
        match self.ask("Your choice") {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.say("")?;
                Ok("q".to_string())
            }
            other => other,
        }
    }

    /// As [`Dialog::ask`]; <Enter> means `default`.
    pub fn ask_or(&mut self, question: &str, default: &str) -> io::Result<String> {
        let answer = self.ask(&format!("{question} [{default}]"))?;
        Ok(if answer.is_empty() {
            default.to_string()
        } else {
            answer
        })
    }

    /// Asks until `read` understands the answer; it says what is wrong with others.
    pub fn ask_until<T>(
        &mut self,
        question: &str,
        default: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> io::Result<T> {
        loop {
            match read(&self.ask_or(question, default)?) {
                Ok(value) => return Ok(value),
                Err(why) => self.say(&format!("  {why}"))?,
            }
        }
    }

    pub fn yes(&mut self, question: &str, default: bool) -> io::Result<bool> {
        let shown = if default { "Y/n" } else { "y/N" };
        loop {
            match self.ask(&format!("{question} [{shown}]"))?.as_str() {
                "" => return Ok(default),
                "y" | "Y" | "yes" => return Ok(true),
                "n" | "N" | "no" => return Ok(false),
                _ => self.say("  please answer y or n")?,
            }
        }
    }

    /// Writes a file if `check` finds nothing wrong with its new text, and says what became of it.
    pub fn save_checked(
        &mut self,
        file: &Path,
        text: &str,
        check: impl Fn(&str) -> Result<(), String>,
    ) -> io::Result<bool> {
        let saved = check(text).and_then(|()| save(file, text, 0o644).map_err(|e| e.to_string()));
        match &saved {
            Ok(()) => self.say(&format!("  Saved {}.", file.display()))?,
            Err(why) => self.say(&format!("  NOT written: {why}"))?,
        }
        Ok(saved.is_ok())
    }

    /// Removes a file, so that what holds without it holds; and says what became of it.
    pub fn remove(&mut self, file: &Path) -> io::Result<bool> {
        let removed = crate::config::remove(file);
        match &removed {
            Ok(()) => self.say(&format!("  Removed {}.", file.display()))?,
            Err(why) => self.say(&format!("  NOT removed: {why}"))?,
        }
        Ok(removed.is_ok())
    }
}

/// A number between two bounds, for [`Dialog::ask_until`].
pub fn number(least: u32, most: u32) -> impl Fn(&str) -> Result<u32, String> {
    move |text| match text.parse() {
        Ok(n) if (least..=most).contains(&n) => Ok(n),
        _ => Err(format!("enter a number from {least} to {most}")),
    }
}

/// A file of lines, some of which say something: those can be shown, added and removed by number, and all others stay.
pub struct Lines(Vec<String>);

impl Lines {
    /// Those of a file; none when it is not there.
    ///
    /// # Errors
    ///
    /// In words, when it is there and cannot be read: what cannot be read must not be written anew.
    pub fn read(file: &Path) -> Result<Lines, String> {
        match read_text(file) {
            Ok(text) => Ok(Lines::of(&text.unwrap_or_default())),
            Err(error) => Err(format!("{error}; edit or remove the file")),
        }
    }

    fn of(text: &str) -> Lines {
        Lines(text.lines().map(str::to_string).collect())
    }

    /// Has the lines that say something say what `text` says: those that are in both stay as they are, with their comments, the others
    /// take the place of the first that goes.
    pub fn replace(&mut self, text: &str) {
        let words = |line: &str| -> Vec<String> {
            let data = line.split('#').next().unwrap_or_default();
            data.split_whitespace().map(str::to_string).collect()
        };
        let mut fresh: Vec<String> = text.lines().map(str::to_string).collect();
        let (mut kept, mut place) = (Vec::new(), None);
        for line in self.0.drain(..) {
            match fresh.iter().position(|new| words(new) == words(&line)) {
                _ if !Lines::says_something(&line) => kept.push(line),
                Some(at) => {
                    fresh.remove(at);
                    kept.push(line);
                }
                None => drop(place.get_or_insert(kept.len())),
            }
        }
        let place = place.unwrap_or(kept.len());
        kept.splice(place..place, fresh);
        self.0 = kept;
    }

    fn says_something(line: &str) -> bool {
        !line.split('#').next().unwrap_or_default().trim().is_empty()
    }

    /// The lines that say something, after the first `skip` lines.
    pub fn data(&self, skip: usize) -> Vec<&str> {
        let lines = self.0.iter().skip(skip).map(String::as_str);
        lines.filter(|line| Lines::says_something(line)).collect()
    }

    pub fn add(&mut self, line: String) {
        self.0.push(line);
    }

    /// Removes the line that [`Lines::data`] gives at `index`.
    pub fn remove(&mut self, skip: usize, index: usize) {
        let lines = self.0.iter().enumerate().skip(skip);
        let mut data = lines.filter(|(_, line)| Lines::says_something(line));
        if let Some((at, _)) = data.nth(index) {
            self.0.remove(at);
        }
    }

    pub fn text(&self) -> String {
        self.0.iter().map(|line| format!("{line}\n")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dialog(answers: &str) -> Dialog<&[u8], Vec<u8>> {
        Dialog::new(answers.as_bytes(), Vec::new())
    }

    #[test]
    fn questions_are_repeated_until_they_are_answered() {
        let mut talk = dialog("maybe\ny\n\n0\n7\n");
        assert!(talk.yes("Really", false).unwrap());
        assert!(talk.yes("Really", true).unwrap());
        assert_eq!(talk.ask_until("How many", "5", number(1, 9)).unwrap(), 7);
        let end = talk.ask("More").unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
        let said = String::from_utf8(talk.output).unwrap();
        assert!(
            said.contains("Really [y/N]: ") && said.contains("from 1 to 9"),
            "{said}"
        );
    }

    #[test]
    fn comments_stay_when_a_file_says_something_else() {
        let mut lines = Lines::of("# ours\n1 1 6 4\n/a 2 # fast\n# others\n/b\n");
        lines.replace("1 1 7 4\n/a 2\n/c\n");
        assert_eq!(lines.text(), "# ours\n1 1 7 4\n/c\n/a 2 # fast\n# others\n");
        lines.replace("");
        assert_eq!(lines.text(), "# ours\n# others\n");
        let mut lines = Lines::of("# nothing\n");
        lines.replace("/a\n");
        assert_eq!(lines.text(), "# nothing\n/a\n");
    }

    #[test]
    fn what_cannot_be_read_is_not_empty() {
        let file = std::env::temp_dir().join(format!("mos-lines-{}", std::process::id()));
        assert!(Lines::read(&file).unwrap().data(0).is_empty());
        std::fs::write(&file, b"# caf\xe9\n10.0.0.1 2\n").unwrap();
        assert!(Lines::read(&file).is_err_and(|why| why.contains("not a text")));
        std::fs::remove_file(&file).unwrap();
    }

    #[test]
    fn the_end_is_an_answer_in_a_menu_only() {
        let mut talk = dialog("caf\u{e9}\n");
        assert_eq!(talk.choice().unwrap(), "caf\u{e9}");
        assert_eq!(talk.choice().unwrap(), "q");
        assert!(talk.ask("What").is_err());
        let mut talk = Dialog::new(&b"\xe9\nx\n"[..], Vec::new());
        assert_eq!(talk.ask("What").unwrap(), "x");
    }

    #[test]
    fn lines_that_say_nothing_stay() {
        let mut lines = Lines(vec![
            "# ours".into(),
            "one".into(),
            String::new(),
            "two # 2".into(),
        ]);
        assert_eq!(lines.data(0), ["one", "two # 2"]);
        lines.remove(0, 0);
        lines.add("three".into());
        assert_eq!(lines.text(), "# ours\n\ntwo # 2\nthree\n");
        assert_eq!(lines.data(3), ["three"]);
    }
}
