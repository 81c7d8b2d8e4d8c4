//! The policies of the cluster-wide queue.

use std::io::{self, BufRead, Write};

use crate::config::QueueConf;

use super::Session;
use super::ask::{Lines, number};

const MENU: &str = "f - turn fair share on or off
w - set a user's fair-share weight
p - permit a user to submit urgent and high-priority jobs
u - set the number of urgent jobs
o - set the number of out-of-order jobs per user
m - limit the number of running jobs
r - allow or forbid \"mosq run\" for ordinary users
d NUMBER - remove a setting
q - back";

impl<R: BufRead, W: Write> Session<R, W> {
    pub fn queue(&mut self) -> io::Result<()> {
        let (file, paths) = (self.paths.queue(), self.paths.clone());
        let parse = |text: &str| QueueConf::parse(text, &file, &paths);
        loop {
            let mut lines = match Lines::read(&file) {
                Ok(lines) => lines,
                Err(why) => return self.talk.say(&format!("  {why}")),
            };
            let (conf, errors) = parse(&lines.text());
            self.list("Queue policies", &lines.data(0))?;
            for error in errors {
                self.talk.say(&format!("  {error}"))?;
            }
            self.talk.say(MENU)?;
            let choice = self.talk.choice()?;
            if matches!(choice.as_str(), "q" | "") {
                return Ok(());
            }
            if let Some((key, value)) = self.queue_setting(&choice, &conf)? {
                let line = format!("{key} {value}");
                if let Some(error) = parse(&line).1.first() {
                    self.talk.say(&format!("  {}", error.what))?;
                    continue;
                }
                lines.replace(&with_setting(&lines, &key, line.trim()));
            } else if let Some(index) = self.index(&choice, lines.data(0).len())? {
                lines.remove(0, index);
            } else {
                continue;
            }
            self.changed |= match lines.text().as_str() {
                "" => self.talk.remove(&file)?,
                text => self.talk.save_checked(&file, text, |_| Ok(()))?,
            };
        }
    }

    /// Asks for the setting that `choice` selects. Returns the words that identify it, and its value.
    fn queue_setting(
        &mut self,
        choice: &str,
        conf: &QueueConf,
    ) -> io::Result<Option<(String, String)>> {
        const USER: &str = "User name or uid";
        let talk = &mut self.talk;
        let switch = |key: &str, on| Ok(Some((key.into(), if on { "yes" } else { "no" }.into())));
        let (key, question, old) = match choice {
            "f" => return switch("fair-share", talk.yes("Use fair share?", conf.fair_share)?),
            "r" => return switch("user-run", talk.yes("Allow \"mosq run\"?", conf.user_run)?),
            "p" => {
                return Ok(Some((
                    format!("privileged {}", talk.ask(USER)?),
                    String::new(),
                )));
            }
            "w" => (format!("weight {}", talk.ask(USER)?), "Weight", 1),
            "u" => ("urgent".into(), "Urgent jobs", conf.urgent),
            "o" => ("out-of-order".into(), "Jobs per user", conf.out_of_order),
            "m" => (
                "max-running".into(),
                "Running jobs",
                conf.max_running.unwrap_or(100),
            ),
            _ => return Ok(None),
        };
        let value = talk.ask_until(question, &old.to_string(), number(0, QueueConf::MAX_NUMBER))?;
        Ok(Some((key, value.to_string())))
    }
}

/// The settings of `lines`, with `setting` in place of those that begin with `key`.
fn with_setting(lines: &Lines, key: &str, setting: &str) -> String {
    let key: Vec<&str> = key.split_whitespace().collect();
    let mut settings = lines.data(0);
    settings.retain(|line| {
        !line
            .split_whitespace()
            .collect::<Vec<_>>()
            .starts_with(&key)
    });
    settings.push(setting);
    settings.join("\n")
}
