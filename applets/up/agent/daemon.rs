//! Starts and stops the node's mosd, directly or through systemd.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use crate::config::{Config, Paths};
use crate::guest::STOPPED;
use crate::ssh::build_id;
use crate::sys::{socket, unix};
use crate::wire::client::connect_unix;
use crate::wire::control::{Admin, FromMosd, Outcome, Place, ToMosd};
use crate::wire::queue::{State, client::local_jobs};

use crate::applets::cluster;
use crate::applets::common::named;
use crate::applets::up::Scope;
use crate::applets::up::verify::{client, wait_until};

/// In `var`: the build of the mosd that was started last.
const STARTED: &str = "up.started";
const UNIT: &str = "/usr/local/lib/systemd/system/mosd.service";

pub struct Daemon<'a> {
    scope: Scope,
    paths: &'a Paths,
}

impl<'a> Daemon<'a> {
    pub fn new(scope: Scope, paths: &'a Paths) -> Self {
        Daemon { scope, paths }
    }

    fn is_service(&self) -> bool {
        let has_unit = || Path::new("/run/systemd/system").exists() && Path::new(UNIT).exists();
        self.scope == Scope::System && has_unit()
    }

    /// Tests the lock rather than the pid, which may have been reused.
    fn is_running(&self) -> io::Result<bool> {
        match File::options().write(true).open(self.paths.lock()) {
            Ok(file) => Ok(!unix::try_lock(&file)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(named(&self.paths.lock(), error)),
        }
    }

    /// Whether mosd is running and needs no restart.
    pub fn is_current(&self) -> io::Result<bool> {
        let started = fs::read_to_string(self.paths.var().join(STARTED)).ok();
        Ok(self.is_running()? && started == Some(build_id()?))
    }

    /// Whether mosd has run, is not running, and could be started at the same address.
    pub fn has_died(&self) -> io::Result<bool> {
        Ok(self.paths.var().join(STARTED).exists()
            && !self.is_running()?
            && unix::local_addresses()?.contains(&Config::read(self.paths)?.address))
    }

    /// Starts the mosd in `bin`, replacing a running one. Returns a note for the user.
    pub fn start(&self, bin: &Path) -> io::Result<String> {
        // A running mosd tolerates an invalid file, but its replacement would not start.
        Config::read(self.paths)?;
        let is_restart = self.paths.lock().exists();
        let done = if self.is_running()? {
            "upgraded"
        } else {
            "started"
        };
        if self.is_service() {
            systemctl(&["daemon-reload"])?;
            systemctl(&["enable", "mosd"])?;
            systemctl(&["restart", "mosd"])?;
            let responds = || client(self.paths).and_then(|mut it| cluster::status(&mut it));
            if !wait_until(&mut || Ok(responds().is_ok()))? {
                return Err(io::Error::other(
                    "mosd did not start; see journalctl -u mosd",
                ));
            }
        } else {
            self.terminate()?;
            run(Command::new(bin.join("mosd")).env("MOSIX_ROOT", self.paths.root()))?;
        }
        if is_restart {
            // A mosd that was killed while the node was off passes that state on.
            self.turn_on()?;
            self.await_recovery()?;
        }
        fs::write(self.paths.var().join(STARTED), build_id()?)?;
        Ok(match self.scope == Scope::System && !self.is_service() {
            true => format!("{done}; without systemd, install mosix.init to start mosd at boot"),
            false => done.into(),
        })
    }

    /// A restarted mosd delays its report until it has rediscovered the running processes.
    fn await_recovery(&self) -> io::Result<()> {
        cluster::report(&mut client(self.paths)?).map(drop)
    }

    /// Also reloads the configuration.
    pub fn turn_on(&self) -> io::Result<()> {
        self.order(Admin::Configure {
            map: None,
            address: None,
            partners: None,
            wait: false,
        })
    }

    pub fn reload(&self) -> io::Result<()> {
        if self.is_running()? {
            self.order(Admin::Reread { wait: false })?;
        }
        Ok(())
    }

    /// Brings the node's processes home.
    pub fn recall(&self) -> io::Result<()> {
        if !self.is_running()? {
            return Ok(());
        }
        self.await_recovery()?;
        self.check_dependents()?;
        self.check_stopped()?;
        self.order(Admin::Bring)
    }

    /// Stops mosd for good, after all processes have returned to their homes.
    pub fn shut_down(&self) -> io::Result<()> {
        if self.is_running()? {
            self.order(Admin::Off { wait: true })?;
            if let Err(error) = self.check_dependents() {
                return self.turn_on().and(Err(error));
            }
        }
        if self.is_service() {
            systemctl(&["disable", "--now", "mosd"])?;
        }
        self.terminate()
    }

    /// Fails if a process is stopped away from home, since waiting for it might never end.
    fn check_stopped(&self) -> io::Result<()> {
        let processes = cluster::list(&mut client(self.paths)?, true, true)?;
        for process in processes {
            let is_away = process.from.is_some() || process.place != Place::Home;
            if is_away && process.stays.as_deref() == Some(STOPPED) {
                let pid = process.origpid.unwrap_or(process.pid);
                let home = process.from.map(|home| format!(" on {home}"));
                return Err(io::Error::other(format!(
                    "process {pid} is stopped and cannot return home; \
                     run \"kill -CONT {pid}\"{} or kill it first",
                    home.unwrap_or_default()
                )));
            }
        }
        Ok(())
    }

    /// Fails if some process would never run again without mosd.
    fn check_dependents(&self) -> io::Result<()> {
        let processes = cluster::list(&mut client(self.paths)?, true, false)?;
        if let Some(frozen) = processes.iter().find(|it| it.frozen.is_frozen()) {
            return Err(io::Error::other(format!(
                "process {0} is frozen; run \"mosmigrate {0} continue\" or kill it first",
                frozen.pid
            )));
        }
        match local_jobs(self.paths)?
            .iter()
            .find(|job| matches!(job.state, State::Waiting))
        {
            Some(job) => Err(io::Error::other(format!(
                "process {} is waiting in the queue; run \"mosq wait\" or kill it first",
                job.pid
            ))),
            None => Ok(()),
        }
    }

    fn order(&self, order: Admin) -> io::Result<()> {
        let mut client = client(self.paths)?;
        client.set_timeout(None)?;
        match client.ask(&ToMosd::Admin(order))? {
            FromMosd::Result(Outcome::Done) => Ok(()),
            FromMosd::Result(Outcome::Stayed(why)) => Err(io::Error::other(why)),
            _ => Err(cluster::unexpected()),
        }
    }

    fn terminate(&self) -> io::Result<()> {
        if !self.is_running()? {
            return Ok(());
        }
        // Unlike the pid file, the socket cannot name a process of another machine.
        let socket = connect_unix(&self.paths.socket())?;
        let pid = socket::peer_pid(&socket)?;
        if pid > 0 {
            unix::kill(pid, unix::SIGTERM)?;
        }
        match wait_until(&mut || Ok(!self.is_running()?))? {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "mosd (pid {pid}) does not exit; kill it"
            ))),
        }
    }
}

fn systemctl(args: &[&str]) -> io::Result<()> {
    run(Command::new("systemctl").args(args))
}

/// Runs a command in the root directory. If it fails, its stderr becomes the error.
pub fn run(command: &mut Command) -> io::Result<()> {
    let output = command.current_dir("/").output();
    let program = Path::new(command.get_program());
    let output = output.map_err(|error| named(program, error))?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(()),
        "" => Err(named(program, io::Error::other(output.status.to_string()))),
        text => Err(io::Error::other(text.replace('\n', "; "))),
    }
}
