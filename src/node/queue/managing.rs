//! Runs the manager on this node, and connects it to the homes.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;

use mio::Token;
use mio::net::TcpStream;

use super::connection::{Connection, Poller};
use super::home::Home;
use super::settings::Settings;
use super::view::View;
use crate::queue::Manager;
use crate::sys::process;
use crate::wire::extension::Incoming;
use crate::wire::queue::MAX_MESSAGE;

pub struct Managing {
    address: Ipv4Addr,
    manager: Manager,
    links: HashMap<Ipv4Addr, (Token, Connection<TcpStream>)>,
}

impl Managing {
    pub fn new(view: &View, settings: &Settings, home: &mut Home) -> Managing {
        let address = view.address;
        let mut managing = Managing {
            address,
            manager: Manager::new(address),
            links: HashMap::new(),
        };
        managing.configure(settings);
        managing.observe(view);
        managing.manager.receive_ext(address, home.join());
        managing
    }

    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    pub fn is_idle(&self) -> bool {
        self.manager.is_idle()
    }

    pub fn configure(&mut self, settings: &Settings) {
        self.manager
            .configure(settings.conf().clone(), settings.warnings().to_vec());
        self.manager
            .set_outage_timeout(settings.outage_timeout().as_millis() as u64);
    }

    /// Takes a home's connection, in place of any earlier one.
    pub fn add(
        &mut self,
        home: Ipv4Addr,
        stream: TcpStream,
        poller: &mut Poller,
    ) -> io::Result<()> {
        let token = poller.watch(&stream)?;
        self.manager.disconnected(home);
        self.links
            .insert(home, (token, Connection::new(stream, MAX_MESSAGE)));
        Ok(())
    }

    /// Passes messages between the manager and all homes. Returns whether `own` received any.
    pub fn exchange(
        &mut self,
        own: &mut Home,
        view: &View,
        ready: &[Token],
        poller: &mut Poller,
    ) -> bool {
        self.observe(view);
        for message in own.take_messages() {
            self.manager.receive_ext(self.address, message);
        }
        self.for_each_link(|manager, home, (token, connection)| {
            if !view.members.contains(&home) {
                return Err(io::Error::other("the node is down"));
            }
            while ready.contains(token)
                && let Some(message) = connection.receive_any()?
            {
                match message {
                    Incoming::Base(message) => manager.receive(home, message),
                    Incoming::Extension(message) => manager.receive_ext(home, message),
                }
            }
            Ok(())
        });
        let mut has_received = false;
        for (home, message) in self.manager.poll() {
            if home == self.address {
                own.receive(message, poller);
                has_received = true;
            } else if let Some((_, connection)) = self.links.get_mut(&home) {
                connection.push(&message);
            }
        }
        self.for_each_link(|_, _, (_, connection)| connection.flush().map(drop));
        has_received
    }

    fn observe(&mut self, view: &View) {
        let now = process::realtime_ns() as u64 / 1_000_000;
        self.manager.observe(now, &view.nodes, &view.homes);
        self.manager.set_gpus(view.gpus.clone());
        self.manager.set_suspended(view.is_recovering);
    }

    /// Closes the links for which `serve` fails.
    fn for_each_link(
        &mut self,
        serve: impl Fn(&mut Manager, Ipv4Addr, &mut (Token, Connection<TcpStream>)) -> io::Result<()>,
    ) {
        self.links.retain(|home, link| {
            let result = serve(&mut self.manager, *home, link);
            if let Err(error) = &result {
                log::debug!("queue: home {home} disconnected: {error}");
                self.manager.disconnected(*home);
            }
            result.is_ok()
        });
    }
}
