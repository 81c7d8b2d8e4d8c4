//! Node 1's side of the relay.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::thread;

use super::{ARGUMENT, Ready, Setup};
use crate::allocations::file::JoinFile;
use crate::allocations::manager::{Access, Event, Submitter};
use crate::allocations::relay::{FromRelay, Relay, State, Stream, ToRelay};
use crate::applets::common::announce;
use crate::applets::up::join::home::{self, Options};
use crate::applets::up::link::{self, Link, PROGRAM_TIMEOUT};
use crate::applets::up::protocol::{LIMIT, Request};
use crate::applets::up::{job, verify};
use crate::config::joining::RELAY;
use crate::config::links::{self, LinksConf, Route};
use crate::config::{Paths, Secret};
use crate::link::{attach, control};
use crate::ssh::timed::Pipe;
use crate::ssh::{self, Session, sharing};
use crate::sys::terminal::printable;
use crate::sys::{spawn, unix};
use crate::wire::frame::{read_frame, write_frame};

/// An ssh session that runs mos on the login node.
pub struct Login {
    host: String,
    session: Session,
    stderr: File,
}

fn at(host: &str, error: impl ToString) -> io::Error {
    io::Error::other(format!("{host}: {}", printable(error.to_string())))
}

impl Login {
    /// Call on the main thread before signals are blocked, so that Ctrl-C ends a password prompt.
    pub fn open(host: &str) -> io::Result<Login> {
        let ((mut ssh, _), stderr) = (sharing::command_for(host), unix::memfd(c"stderr")?);
        // The link decides when a silent session has failed.
        ssh.args(["-a", "-x", "-oServerAliveInterval=0", "-oConnectTimeout=30"]);
        ssh.args((!io::stdin().is_terminal()).then_some("-oBatchMode=yes"));
        spawn::without_terminal_signals(ssh.stderr(stderr.try_clone()?));
        spawn::with_blocked(&mut ssh, &job::KEYBOARD_SIGNALS);
        spawn::dies_with_us(&mut ssh, unix::SIGTERM);
        let (args, limit) = (["up", ARGUMENT].map(OsStr::new), Some(ssh::PROMPT_TIMEOUT));
        let login = || ssh::start_within(ssh, host, &args, &mut link::progress(host), limit);
        let started = ssh::messages::show_during(&stderr, login);
        announce("");
        Ok(Login {
            host: host.into(),
            session: started.map_err(|why| at(host, link::explain(&why.to_string(), &stderr)))?,
            stderr,
        })
    }

    /// Starts the relay and node 1.
    pub fn start(
        mut self,
        agent: &Link,
        options: &Options,
        events: Sender<Event>,
    ) -> io::Result<Access> {
        let setup = Setup {
            sbatch: options.sbatch.clone(),
            file: options.file.clone(),
            ports: home::free_ports(agent, options.port)?,
            interfaces: options.interfaces.clone(),
            home_timeout: options.manager.home_timeout,
            secret: Secret::generate().0,
            token: unix::random_u64(),
        };
        let ready = self.ask(&setup).map_err(|why| at(&self.host, why))?;
        if let Some(warning) = &ready.warning {
            eprintln!("mos up: warning: {}", at(&self.host, warning));
        }
        let file = JoinFile {
            addresses: Vec::new(),
            port: ready.port,
            home_timeout: setup.home_timeout,
            is_relayed: true,
            secret: Secret(setup.secret),
        };
        home::install(agent, &file)?;
        let (host, paths) = (self.host.clone(), agent.facts.paths());
        let route = Route::Ssh {
            host: host.clone(),
            command: ready.carrier_command,
        };
        let socket = (self.connect(agent, &route, ready.port)).map_err(|why| at(&host, why))?;
        let stream = Stream::new(socket, &paths, setup.home_timeout)?;
        stream.send(&setup.token);
        let relay = Relay {
            host,
            route,
            stream: Arc::clone(&stream),
            state: State::Connected,
        };
        let run = move || drop(events.send(Event::RelayEnded(forward(&stream, &events))));
        thread::Builder::new().spawn(run)?;
        Ok(Access {
            join_command: ready.join_command,
            directory: None,
            submitter: (setup.sbatch).map(|_| Submitter::Relay(Arc::clone(&relay.stream))),
            file: None,
            relay: Some(relay),
        })
    }

    fn ask(&mut self, setup: &Setup) -> io::Result<Ready> {
        let mut stdout = Pipe(&mut self.session.stdout, Some(PROGRAM_TIMEOUT));
        let reply: Result<Ready, String> = write_frame(&mut self.session.stdin, setup)
            .and_then(|()| read_frame(&mut stdout, LIMIT))
            .map_err(|why| link::explain(&format!("mos has not started: {why}"), &self.stderr))?;
        reply.map_err(io::Error::other)
    }

    /// Makes the session a carrier, and opens a stream. The route is added only now, because the
    /// link process would soon log in by itself.
    fn connect(self, agent: &Link, route: &Route, port: u16) -> io::Result<TcpStream> {
        let (paths, mut conf) = (agent.facts.paths(), LinksConf::default());
        conf.routes.insert(RELAY, route.clone());
        let files = vec![(links::FILE.into(), conf.to_string())];
        agent.ask(&Request::Update(files))?;
        agent.ask(&Request::Reload)?;
        let status = || control::ask(&paths, &control::Request::Status(RELAY));
        verify::wait_until(&mut || Ok(status()?.proxy.is_some()))?;
        let mut ssh = attach::session(&paths, RELAY, self.session)?;
        thread::Builder::new().spawn(move || ssh.wait())?;
        verify::wait_until(&mut || Ok(status()?.has_link))?;
        let lost = || link::explain("the connection was lost", &self.stderr);
        TcpStream::connect((control::proxy(&paths, RELAY)?.ok_or_else(lost)?, port))
    }
}

/// Passes the relay's messages to the manager. Returns whether the relay has cancelled all jobs.
fn forward(stream: &Stream, events: &Sender<Event>) -> Result<(), String> {
    let mut slots = Vec::new();
    while let Ok(message) = read_frame(&mut &stream.socket, LIMIT) {
        match message {
            FromRelay::Report(report) => {
                let (instance, (reply, orders)) = (report.instance, mpsc::channel());
                let _ = events.send(Event::Report(report, reply));
                if let Ok(mut orders) = orders.recv() {
                    if orders.slots == slots {
                        orders.slots.clear();
                    } else if !orders.slots.is_empty() {
                        slots.clone_from(&orders.slots);
                    }
                    stream.send(&ToRelay::Orders(instance, orders));
                }
            }
            FromRelay::Closed(instance) => drop(events.send(Event::Closed(instance))),
            FromRelay::Slurm(reply) => drop(events.send(Event::Slurm(reply))),
            FromRelay::Ended(result) => return result,
        }
    }
    Err("the connection was closed; jobs may remain there".into())
}

/// Replaces the ssh session of a kept cluster. Unlike the link process, this may prompt.
pub fn log_in_again(paths: &Paths) -> io::Result<()> {
    if let Some(Route::Ssh { host, command }) = LinksConf::read(paths)?.routes.get(&RELAY) {
        attach::log_in(paths, RELAY, (host, command), io::stdin().is_terminal())?;
    }
    Ok(())
}
