//! Everything that is neither a list of nodes nor the password: speed, freezing, private files, mosrun, and the rest.

use std::io::{self, BufRead, Write};
use std::path::Path;

use crate::config::freeze::{self, FreezeConf, FreezePolicy, LoadUnit};
use crate::config::private::{PrivateConf, PrivateDir, Whose};
use crate::config::{
    BestNode, ConfigError, MaxGuests, MosrunConf, NodeMap, read_retainpri, read_speed, read_table,
};

use super::Session;
use super::ask::{Lines, number};

impl<R: BufRead, W: Write> Session<R, W> {
    /// 4.4: the speed of this node's processors.
    pub fn speed(&mut self) -> io::Result<()> {
        let file = self.paths.speed();
        let now = self.or_said(read_speed(&file), 10_000)?;
        let question = "Relative CPU speed (10000 = the most common CPU in your cluster)";
        let speed = self
            .talk
            .ask_until(question, &now.to_string(), number(1, 10_000_000))?;
        self.write(&file, &format!("{speed}\n"))
    }

    fn write(&mut self, file: &Path, text: &str) -> io::Result<()> {
        self.changed |= self.talk.save_checked(file, text, |_| Ok(()))?;
        Ok(())
    }

    /// Writes what a file is to say; its comments stay. Whoever comes here has read it a moment ago.
    pub(super) fn write_kept(
        &mut self,
        file: &Path,
        text: &str,
        check: impl Fn(&str) -> Result<(), String>,
    ) -> io::Result<()> {
        match Lines::read(file) {
            Ok(mut lines) => {
                lines.replace(text);
                self.changed |= self.talk.save_checked(file, &lines.text(), check)?;
                Ok(())
            }
            Err(why) => self.talk.say(&format!("  NOT written: {why}")),
        }
    }

    /// What a file says; where it is wrong that is told, and `otherwise` is gone on with.
    pub(super) fn or_said<T>(
        &mut self,
        read: Result<T, ConfigError>,
        otherwise: T,
    ) -> io::Result<T> {
        match read {
            Ok(value) => Ok(value),
            Err(error) => {
                self.talk.say(&format!("  {error}"))?;
                Ok(otherwise)
            }
        }
    }

    /// 4.5: freezing.
    pub fn freezing(&mut self) -> io::Result<()> {
        let file = self.paths.freeze();
        loop {
            let mut conf = match FreezeConf::read(&file) {
                Ok(conf) => conf,
                Err(error) => {
                    return self
                        .talk
                        .say(&format!("  {error}; edit or remove the file"));
                }
            };
            let policy = conf
                .policy
                .map_or("none".to_string(), |policy| policy.to_string());
            self.talk.say(&format!("\nFreezing policy: {policy}"))?;
            let dirs: Vec<String> = conf
                .dirs
                .iter()
                .map(|(dir, weight)| format!("{} {weight}", dir.display()))
                .collect();
            let shown: Vec<&str> = dirs.iter().map(String::as_str).collect();
            self.list(
                &format!(
                    "Directories for frozen processes (default: {})",
                    freeze::DEFAULT_DIR
                ),
                &shown,
            )?;
            let owner = conf.uid.map_or("root".to_string(), |uid| uid.to_string());
            self.talk.say(&format!("Owner of the files: {owner}"))?;
            self.talk.say("p - edit the policy\nx - remove the policy\nn - add a directory\nd NUMBER - remove a directory\nu - set the owner\nq - back")?;
            match self.talk.choice()?.as_str() {
                "q" | "" => return Ok(()),
                "p" => conf.policy = Some(self.policy(conf.policy.unwrap_or_default())?),
                "x" => conf.policy = None,
                "n" => {
                    let dir = self.talk.ask("Directory (absolute path)")?;
                    let weight = self
                        .talk
                        .ask_or("Weight (0 = use only if all others fail)", "1")?;
                    conf.dirs
                        .push((dir.into(), weight.parse().unwrap_or(f64::NAN)));
                }
                "u" => {
                    let user = self.talk.ask("User name or uid (<Enter> for root)")?;
                    match self.user(&user) {
                        Ok(uid) => conf.uid = uid,
                        Err(why) => {
                            self.talk.say(&format!("  {why}"))?;
                            continue;
                        }
                    }
                }
                choice => match self.index(choice, conf.dirs.len())? {
                    Some(index) => drop(conf.dirs.remove(index)),
                    None => continue,
                },
            }
            let check = |text: &str| {
                FreezeConf::parse(text, &file)
                    .map(drop)
                    .map_err(|error| error.to_string())
            };
            self.write_kept(&file, &conf.to_string(), check)?;
        }
    }

    /// The number of a user of the root that is configured; none for nobody in particular.
    fn user(&self, name: &str) -> Result<Option<u32>, String> {
        if name.is_empty() {
            return Ok(None);
        }
        if let Ok(uid) = name.parse() {
            return Ok(Some(uid));
        }
        let file = self.paths.root().join("etc/passwd");
        let passwd = read_table(&file);
        let mut entries = passwd.lines().map(|line| line.split(':'));
        let uid = entries.find_map(|mut fields| {
            let same = fields.next() == Some(name);
            fields.nth(1)?.parse().ok().filter(|_| same)
        });
        match uid {
            Some(uid) => Ok(Some(uid)),
            None => Err(format!("{} has no user \"{name}\"", file.display())),
        }
    }

    fn policy(&mut self, old: FreezePolicy) -> io::Result<FreezePolicy> {
        let standard = self.talk.yes(
            "Measure load in standard units (otherwise as a number of processes)",
            old.unit == LoadUnit::Standard,
        )?;
        self.talk
            .say("Enter -1 for a setting that does not apply.")?;
        let mut mark = |question: &str, old: Option<f64>| {
            let old = old.map_or("-1".to_string(), |mark| mark.to_string());
            self.talk
                .ask_until(question, &old, |text| match text.parse::<f64>() {
                    Ok(mark) if mark.is_finite() => Ok(Some(mark).filter(|mark| *mark >= 0.0)),
                    _ => Err("enter a number".to_string()),
                })
        };
        let red = mark("Red mark: freeze processes above this load", old.red)?;
        let blue = mark(
            "Blue mark: unfreeze processes below this load",
            Some(old.blue),
        )?;
        let home = mark(
            "Home mark: at or above this load, freeze processes that are sent back home",
            old.home,
        )?;
        let cluster = mark(
            "Cluster mark: at or above this load, freeze processes that are sent back to this cluster",
            old.cluster,
        )?;
        let mut whole = |question: &str, old: i64| {
            self.talk.ask_until(question, &old.to_string(), |text| {
                match text.parse::<i64>() {
                    Ok(n) if (-1..=i64::from(u32::MAX)).contains(&n) => Ok(n),
                    _ => Err("enter an integer (-1 or greater)".to_string()),
                }
            })
        };
        let min_keep = whole(
            "Minimum number of processes to keep running at any load",
            old.min_keep.into(),
        )?;
        let max_procs = whole(
            "Maximum number of running processes",
            old.max_procs.map_or(-1, i64::from),
        )?;
        let slice = whole(
            "Time slice: minutes that a process runs while others are frozen",
            old.slice.into(),
        )?;
        let kill_memory = whole(
            "If freezing fails, kill processes of at least this size in MB (0 = always kill)",
            old.kill_memory.into(),
        )?;
        let at_least_0 = |n: i64| n.max(0) as u32;
        Ok(FreezePolicy {
            unit: if standard {
                LoadUnit::Standard
            } else {
                LoadUnit::Processes
            },
            red,
            blue: blue.unwrap_or(-1.0),
            home,
            cluster,
            min_keep: at_least_0(min_keep),
            max_procs: u32::try_from(max_procs).ok(),
            slice: at_least_0(slice),
            kill_memory: at_least_0(kill_memory),
        })
    }

    /// 4.6: what mosrun does where the user says nothing.
    pub fn mosrun(&mut self) -> io::Result<()> {
        let file = self.paths.mosrun();
        let old = match MosrunConf::read(&file) {
            Ok(old) => old,
            Err(error) => {
                return self
                    .talk
                    .say(&format!("  {error}; edit or remove the file"));
            }
        };
        self.talk.say("Where programs start:\nu - the user decides\nd - on the best node by default\nf - always on the best node")?;
        let best = match old.best {
            BestNode::User => "u",
            BestNode::Default => "d",
            BestNode::Force => "f",
        };
        let best = self
            .talk
            .ask_until("Your choice", best, |text| match text {
                "u" => Ok(BestNode::User),
                "d" => Ok(BestNode::Default),
                "f" => Ok(BestNode::Force),
                _ => Err("enter u, d or f".to_string()),
            })?;
        self.talk.say("Unsupported syscalls:\nu - the user decides\ne - fail with an error\nw - fail with an error and print a warning")?;
        let unsupported = match old.unsupported {
            None => "u",
            Some(1) => "e",
            Some(_) => "w",
        };
        let unsupported = self
            .talk
            .ask_until("Your choice", unsupported, |text| match text {
                "u" => Ok(None),
                "e" => Ok(Some(1)),
                "w" => Ok(Some(2)),
                _ => Err("enter u, e or w".to_string()),
            })?;
        let need_memory = self.talk.yes(
            "Require non-root users to specify a program's memory size (-m)",
            old.need_memory,
        )?;
        let portable = self.talk.yes(
            "By default, use only CPU features that all nodes have (--portable)",
            old.portable,
        )?;
        let conf = MosrunConf {
            best,
            unsupported,
            need_memory,
            portable,
            ..old
        };
        self.write_kept(&file, &conf.to_string(), |_| Ok(()))
    }

    /// 5.4: private temporary files.
    pub fn private(&mut self) -> io::Result<()> {
        let file = self.paths.private();
        let mut conf = match PrivateConf::read(&file) {
            Ok(conf) => conf,
            Err(error) => {
                return self
                    .talk
                    .say(&format!("  {error}; edit or remove the file"));
            }
        };
        self.talk
            .say("Directories for private temporary files (\"-\" for none).")?;
        for (whose, what) in [
            (Whose::Own, "processes of this node"),
            (Whose::Cluster, "guests from this cluster"),
            (Whose::Others, "guests from other clusters"),
        ] {
            let old = conf.place(whose).cloned();
            let dir = old
                .as_ref()
                .map_or("-".to_string(), |place| place.dir.display().to_string());
            let question = format!("Directory for {what}");
            let dir = self.talk.ask_until(&question, &dir, |text| match text {
                "-" => Ok(None),
                dir if dir.starts_with('/') && !dir.contains(char::is_whitespace) => {
                    Ok(Some(dir.to_string()))
                }
                _ => Err("enter an absolute path without spaces, or \"-\"".to_string()),
            })?;
            let place = match dir {
                None => None,
                Some(dir) => {
                    let limit = old.map_or(whose.default_limit(), |place| place.limit);
                    let limit = self.talk.ask_until(
                        "Limit per process in MB",
                        &limit.to_string(),
                        number(0, u32::MAX),
                    )?;
                    Some(PrivateDir {
                        dir: dir.into(),
                        limit,
                    })
                }
            };
            conf.set(whose, place);
        }
        self.write_kept(&file, &conf.to_string(), |_| Ok(()))
    }

    /// 4.2.3, 4.3.5, 4.3.6 and 5.2: the rest.
    pub fn miscellaneous(&mut self) -> io::Result<()> {
        loop {
            let address = read_table(&self.paths.mosip());
            let address = if address.trim().is_empty() {
                "automatic"
            } else {
                address.trim()
            };
            let limits = MaxGuests::read(&self.paths.maxguests());
            let limits = self.or_said(limits, MaxGuests::default())?;
            let most = limits
                .now
                .map_or("unlimited".to_string(), |now| now.to_string());
            let retain = self.or_said(read_retainpri(&self.paths.retainpri()), 0)?;
            let log = if self.paths.log_mosrun().exists() {
                "yes"
            } else {
                "no"
            };
            self.talk.say(&format!(
                "\na - this node's address: {address}\nm - maximum guests from other clusters: {most}\n\
                 r - delay for lower-priority guests, in seconds: {retain}\n\
                 l - log program starts and migrations to syslog: {log}\nv - state directory\nq - back"
            ))?;
            match self.talk.choice()?.as_str() {
                "q" | "" => return Ok(()),
                "a" => self.own_address()?,
                "m" => self.max_guests(limits)?,
                "r" => {
                    let question = "Delay for lower-priority guests after higher-priority processes leave (seconds, 0 = none)";
                    let seconds =
                        self.talk
                            .ask_until(question, &retain.to_string(), number(0, u32::MAX))?;
                    self.write(&self.paths.retainpri(), &format!("{seconds}\n"))?;
                }
                "l" if self
                    .talk
                    .yes("Log program starts and migrations to syslog", log == "yes")? =>
                {
                    self.write(&self.paths.log_mosrun(), "")?;
                }
                "l" => self.changed |= self.talk.remove(&self.paths.log_mosrun())?,
                "v" => self.var()?,
                other => self.no_choice(other)?,
            }
        }
    }

    fn own_address(&mut self) -> io::Result<()> {
        let answer = self
            .talk
            .ask("Address (a.b.c.d, \"-\" for automatic, <Enter> to cancel)")?;
        let file = self.paths.mosip();
        match answer.as_str() {
            "" => Ok(()),
            "-" => {
                self.changed |= self.talk.remove(&file)?;
                Ok(())
            }
            text => {
                let map = NodeMap::read(&self.paths.map(), &self.hosts());
                let check = |text: &str| match (text.trim().parse(), &map) {
                    (Err(_), _) => Err(format!("invalid IPv4 address \"{}\"", text.trim())),
                    (Ok(address), Ok(map)) if map.canonical(address).is_none() => {
                        Err(format!("{address} is not a node of this cluster"))
                    }
                    // Without a map any will do.
                    _ => Ok(()),
                };
                self.changed |= self.talk.save_checked(&file, &format!("{text}\n"), check)?;
                Ok(())
            }
        }
    }

    fn max_guests(&mut self, old: MaxGuests) -> io::Result<()> {
        let file = self.paths.maxguests();
        let shown = old.now.map_or("-".to_string(), |now| now.to_string());
        let question = "Maximum number of guests from other clusters (\"-\" for unlimited)";
        let now = self.talk.ask_until(question, &shown, |text| match text {
            "-" => Ok(None),
            text => number(0, u32::MAX)(text).map(Some),
        })?;
        match now {
            None => {
                self.changed |= self.talk.remove(&file)?;
                Ok(())
            }
            Some(_) => self.write(&file, &MaxGuests { now, before: None }.to_string()),
        }
    }

    /// `/etc/mosix/var`: a directory, or a link to `/var/mosix` where nothing can be written below `/etc`.
    fn var(&mut self) -> io::Result<()> {
        let var = self.paths.var();
        let linked = std::fs::symlink_metadata(&var).is_ok_and(|meta| meta.is_symlink());
        let question = format!(
            "Make {} a symlink to /var/mosix (otherwise a directory)",
            var.display()
        );
        if self.talk.yes(&question, linked)? == linked && (linked || var.is_dir()) {
            return Ok(());
        }
        let made = if linked {
            std::fs::remove_file(&var).and_then(|()| std::fs::create_dir_all(&var))
        } else {
            let _ = std::fs::remove_dir(&var);
            let target = self.paths.root().join("var/mosix");
            std::fs::create_dir_all(target)
                .and_then(|()| std::os::unix::fs::symlink("/var/mosix", &var))
        };
        match made {
            Ok(()) => self
                .talk
                .say("  Done. The change takes effect when mosd is restarted."),
            Err(error) => self.talk.say(&format!(
                "  cannot replace {}: {error} (stop mosd and empty the directory first)",
                var.display()
            )),
        }
    }
}
