//! Starts and stops the node's mosd, directly or through systemd.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::Command;

use crate::config::{Config, Paths, read_ports, read_text, save};
use crate::ssh::{build_id, timed};
use crate::sys::{procfs, shutdown, socket, spawn, unix};
use crate::wire::client::connect_unix;
use crate::wire::control::{Admin, FromMosd, Outcome, ToMosd};

use super::{logind, waiting_for};
use crate::applets::cluster;
use crate::applets::common::named;
use crate::applets::up::link::{PROGRAM_TIMEOUT, report_delay};
use crate::applets::up::ports::Port;
use crate::applets::up::protocol::{DaemonState, Resources};
use crate::applets::up::verify::{client, wait_until};
use crate::applets::up::{Scope, job};

/// In `var`: the build of the mosd that was started last.
const STARTED: &str = "up.started";
/// In `var`: the boot during which that happened.
const BOOT: &str = "up.boot";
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
    pub fn is_running(&self) -> io::Result<bool> {
        match File::options().write(true).open(self.paths.lock()) {
            Ok(file) => Ok(!unix::try_lock(&file)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(named(&self.paths.lock(), error)),
        }
    }

    pub fn state(&self) -> DaemonState {
        let boot = fs::read_to_string(self.paths.var().join(BOOT));
        if self.is_running().unwrap_or(false) {
            DaemonState::Running
        } else if boot.is_ok_and(|boot| boot != shutdown::boot_identity()) {
            DaemonState::Rebooted
        } else if self.paths.socket().exists() {
            DaemonState::Crashed
        } else {
            DaemonState::Stopped
        }
    }

    pub fn responds(&self) -> io::Result<bool> {
        let report = || drop(waiting_for("mosd to respond"));
        // An error message, such as one about the protocol version, is a response too.
        let ask = || client(self.paths)?.ask(&ToMosd::Lasts);
        let is_response = |error: io::Error| error.kind() == io::ErrorKind::Other;
        Ok(self.is_running()? && report_delay(&report, ask).err().is_none_or(is_response))
    }

    /// Whether mosd is running and needs no restart.
    pub fn is_current(&self) -> io::Result<bool> {
        let started = fs::read_to_string(self.paths.var().join(STARTED)).ok();
        Ok(started == Some(build_id()?) && self.responds()?)
    }

    pub fn has_run(&self) -> bool {
        self.paths.lock().exists()
    }

    pub fn check_port(&self, address: Ipv4Addr, port: u16) -> io::Result<()> {
        let own = read_ports(&self.paths.ports())
            .ok()
            .filter(|it| it.tcp == port);
        if own.is_some() && self.is_running()? {
            return Ok(());
        }
        let udp = own.map_or(port, |it| it.udp);
        match TcpListener::bind((address, port)).and_then(|_| UdpSocket::bind((address, udp))) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(io::Error::other(
                format!("another program uses port {port}"),
            )),
            // mosd explains other errors.
            _ => Ok(()),
        }
    }

    pub fn set_port(&self, port: u16) -> io::Result<()> {
        let (file, port) = (self.paths.ports(), Port::Automatic(port));
        if !port.is_in(read_text(&file)?) {
            self.terminate()?;
            save(&file, &port.text(), 0o644)?;
        }
        Ok(())
    }

    /// Starts the mosd in `bin`, replacing a running one. Returns a note for the user.
    pub fn start(&self, bin: &Path) -> io::Result<String> {
        // A running mosd tolerates an invalid file, but its replacement would not start.
        Config::read(self.paths)?;
        let is_restart = self.has_run();
        let mut done = String::from(if self.is_running()? {
            "upgraded"
        } else {
            "started"
        });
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
            let (mut mosd, note) = logind::command(self.paths, &bin.join("mosd"))?;
            done += &note;
            self.terminate()?;
            run(mosd.env("MOSIX_ROOT", self.paths.root()))?;
        }
        fs::write(self.paths.var().join(BOOT), shutdown::boot_identity())?;
        if is_restart {
            // A mosd that was killed while the node was off passes that state on.
            self.turn_on()?;
            self.await_recovery()?;
        }
        fs::write(self.paths.var().join(STARTED), build_id()?)?;
        Ok(match self.scope == Scope::System && !self.is_service() {
            true => format!("{done}; without systemd, install mosix.init to start mosd at boot"),
            false => done,
        })
    }

    /// Starts a mosd that remains a descendant of the agent.
    pub fn start_temporary(&self, bin: &Path, resources: Option<Resources>) -> io::Result<()> {
        let mut mosd = Command::new(bin.join("mosd"));
        spawn::with_signal_mask(&mut mosd, unix::SignalMask::empty());
        if let Some(Resources { cpus, memory_mb }) = resources {
            // Slurm sends a signal for the job to all processes of its steps.
            mosd.env(crate::node::IGNORE_SIGNALS, "1");
            spawn::with_ignored(&mut mosd, &job::SIGNALS);
            mosd.arg(format!("--cpus={cpus}"));
            mosd.args(memory_mb.map(|it| format!("--memory={it}")));
        }
        run(mosd.env("MOSIX_ROOT", self.paths.root()))
    }

    /// A restarted mosd delays its report until it has rediscovered the running processes.
    pub fn await_recovery(&self) -> io::Result<()> {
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

    /// Stops mosd for good.
    pub fn shut_down(&self) -> io::Result<()> {
        if self.is_service() {
            systemctl(&["disable", "--now", "mosd"])?;
        }
        self.terminate()
    }

    fn order(&self, order: Admin) -> io::Result<()> {
        outcome(client(self.paths)?.ask(&ToMosd::Admin(order))?)
    }

    fn terminate(&self) -> io::Result<()> {
        // Unlike SIGTERM, this never evacuates the guests.
        self.stop_with(unix::SIGINT).or_else(|_| self.kill())
    }

    /// Running processes are not affected.
    pub fn kill(&self) -> io::Result<()> {
        self.stop_with(unix::SIGKILL)
    }

    fn stop_with(&self, signal: i32) -> io::Result<()> {
        if !self.is_running()? {
            return Ok(());
        }
        // The pid file may name a process of another machine.
        let recorded = read_text(&self.paths.lock())?.and_then(|it| it.trim().parse().ok());
        let pid = match recorded.filter(|pid| has_open(*pid, &self.paths.lock())) {
            Some(pid) => pid,
            None => socket::peer_pid(&connect_unix(&self.paths.socket())?)?,
        };
        if pid > 0 {
            unix::kill(pid, signal)?;
        }
        let report = || drop(waiting_for(&format!("mosd (pid {pid}) to exit")));
        match report_delay(&report, || wait_until(&mut || Ok(!self.is_running()?)))? {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "mosd (pid {pid}) does not exit; check that the machine's filesystems respond"
            ))),
        }
    }
}

/// Interprets mosd's reply to an administrative request.
pub fn outcome(reply: FromMosd) -> io::Result<()> {
    match reply {
        FromMosd::Result(Outcome::Done) => Ok(()),
        FromMosd::Result(Outcome::Stayed(why)) => Err(io::Error::other(why)),
        _ => Err(cluster::unexpected()),
    }
}

pub fn has_open(pid: i32, file: &Path) -> bool {
    let fds = procfs::fds(pid).unwrap_or_default();
    fs::canonicalize(file).is_ok_and(|file| fds.iter().any(|(_, it)| Path::new(it) == file))
}

fn systemctl(args: &[&str]) -> io::Result<()> {
    run(Command::new("systemctl").args(args))
}

/// Runs a command in the root directory. If it fails, its stderr becomes the error.
pub fn run(command: &mut Command) -> io::Result<()> {
    output_of(command).map(drop)
}

/// Like [`run`], and returns the command's stdout.
pub fn output_of(command: &mut Command) -> io::Result<String> {
    let name = command.get_program().display().to_string();
    let report = || drop(waiting_for(&name));
    command.current_dir("/");
    let output = report_delay(&report, || timed::output(command, PROGRAM_TIMEOUT));
    let program = Path::new(&name);
    let output = output.map_err(|error| named(program, error))?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).trim().into()),
        "" => Err(named(program, io::Error::other(output.status.to_string()))),
        text => Err(io::Error::other(text.replace('\n', "; "))),
    }
}
