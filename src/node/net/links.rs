//! mosd's side of the link process (`crate::link`), which it starts when a link is first needed.

use std::cell::RefCell;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};

use super::addresses::local_addresses;
use crate::config::joining::RELAY;
use crate::config::links::{LinksConf, Route};
use crate::config::{Config, Encryption, Paths, Security, outage};
use crate::link::control::{self, Control, Event, Request, Settings};

/// A handle that is shared by everything that talks to other nodes.
#[derive(Clone)]
pub struct Links(Rc<RefCell<State>>);

struct State {
    paths: Paths,
    poller: (Registry, Token),
    settings: Settings,
    /// This node can encrypt only by relaying.
    lacks_tls: bool,
    control: Option<Control>,
}

impl Links {
    pub fn new(config: &Config, poller: (Registry, Token)) -> Links {
        Links(Rc::new(RefCell::new(State {
            paths: config.paths.clone(),
            poller,
            settings: settings(config, LinksConf::default()),
            lacks_tls: false,
            control: None,
        })))
    }

    /// Passes the configuration to the link process, and restarts that if it is needed. Returns
    /// whether a route has changed.
    pub fn reconfigure(&self, config: &Config, is_node: impl Fn(Ipv4Addr) -> bool) -> bool {
        let state = &mut *self.0.borrow_mut();
        let old = &state.settings;
        // The reload has reported an invalid file.
        let mut conf = LinksConf::read(&config.paths).unwrap_or_else(|_| old.conf.clone());
        conf.routes
            .retain(|node, _| (is_node(*node) || *node == RELAY) && *node != config.address);
        let (is_rerouted, is_needed) = (conf != old.conf, conf != LinksConf::default());
        let new = settings(config, conf);
        if new != *old {
            let request = Request::Configure(new.clone());
            state.control.take_if(|it| it.send(&request, None).is_err());
        }
        state.settings = new;
        state.lacks_tls = config.security.offer != config.security.setting;
        match is_needed {
            true => drop(state.start().inspect_err(|error| log::warn!("{error}"))),
            // One may be left from before a restart.
            false => drop(state.connect(Control::connect)),
        }
        is_rerouted
    }

    /// Whether `node` is in the `links` file, and so is never contacted directly.
    pub fn has_route(&self, node: Ipv4Addr) -> bool {
        self.0.borrow().settings.conf.routes.contains_key(&node)
    }

    /// The address that forwards all traffic to `node`, if one does.
    pub fn hub_of(&self, node: Ipv4Addr) -> Option<Ipv4Addr> {
        match self.0.borrow().settings.conf.routes.get(&node)? {
            Route::Via(hub) => Some(*hub),
            _ => None,
        }
    }

    /// Whether it is known without a handshake that connections to `node` are relayed.
    pub fn is_relayed(&self, node: Ipv4Addr) -> io::Result<bool> {
        let state = self.0.borrow();
        let may_have_link = state.lacks_tls && state.control.is_some();
        Ok(self.has_route(node) || may_have_link && control::proxy(&state.paths, node)?.is_some())
    }

    /// The address at which `node` is reached through a link.
    pub fn open(&self, node: Ipv4Addr, source: Ipv4Addr) -> io::Result<Ipv4Addr> {
        let state = &mut *self.0.borrow_mut();
        // The link process may just have exited.
        for _ in 0..2 {
            state.start()?;
            let status = control::ask(&state.paths, &Request::Open { node, source })?;
            match (status.proxy, status.failure) {
                (Some(proxy), _) => return Ok(proxy),
                (None, Some(failure)) => return Err(failure.into()),
                (None, None) => state.control = None,
            }
        }
        Err(io::Error::other("mos-link exited during startup"))
    }

    /// Why the link process has closed a new connection to `node`, if it did.
    pub fn failure(&self, node: Ipv4Addr) -> Option<io::Error> {
        let status = control::ask(&self.0.borrow().paths, &Request::Status(node));
        status.ok()?.failure.map(Into::into)
    }

    pub fn pass_carrier(&self, from: Ipv4Addr, carrier: impl AsFd) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.start()?;
        state.send(&Request::Accepted { from }, Some(carrier.as_fd()))
    }

    pub fn send_datagram(&self, to: Ipv4Addr, bytes: Vec<u8>) -> io::Result<()> {
        self.0.borrow().send(&Request::Datagram { to, bytes }, None)
    }

    pub fn next_event(&self) -> Option<(Event, Option<OwnedFd>)> {
        let state = &mut *self.0.borrow_mut();
        let received = state.control.as_ref()?.receive();
        if received.is_err() && !super::would_block(&received) {
            state.control = None;
        }
        received.ok()
    }
}

impl State {
    fn start(&mut self) -> io::Result<()> {
        self.connect(Control::connect_or_start)
            .map_err(|error| io::Error::other(format!("cannot start mos-link: {error}")))
    }

    fn connect(&mut self, how: fn(&Paths) -> io::Result<Control>) -> io::Result<()> {
        if self.control.is_none() {
            let (control, (registry, token)) = (how(&self.paths)?, &self.poller);
            control.send(&Request::Configure(self.settings.clone()), None)?;
            control.set_nonblocking()?;
            registry.register(
                &mut SourceFd(&control.as_raw_fd()),
                *token,
                Interest::READABLE,
            )?;
            self.control = Some(control);
        }
        Ok(())
    }

    fn send(&self, request: &Request, fd: Option<BorrowedFd<'_>>) -> io::Result<()> {
        self.control
            .as_ref()
            .ok_or(io::ErrorKind::NotConnected)?
            .send(request, fd)
    }
}

fn settings(config: &Config, conf: LinksConf) -> Settings {
    Settings {
        address: config.address,
        aliases: local_addresses(config)
            .iter()
            .map(|it| it.address)
            .collect(),
        port: config.ports.tcp,
        key: control::key(&config.security.secret),
        other_keys: config
            .security
            .alternatives
            .iter()
            .map(control::key)
            .collect(),
        conf,
        is_single_user: config.single_user,
        outage_seconds: outage::read_or_default(&config.paths).as_secs(),
    }
}

/// What a connection crosses, which decides what its handshake must ensure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    Network,
    /// The network, from a node that must use its link instead.
    WrongRoute,
    /// From this node to itself.
    Local,
    Link,
}

impl Medium {
    pub fn security(self, security: &Security) -> Security {
        use Encryption::{Off, Required};
        let (setting, offer) = match (self, security.offer) {
            (Medium::Link, _) | (Medium::Local, Off) => (Off, Off),
            (Medium::WrongRoute, _) => (Required, Off),
            _ => (security.setting, security.offer),
        };
        Security {
            setting,
            offer,
            ..security.clone()
        }
    }
}
