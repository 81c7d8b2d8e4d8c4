//! A home's connection to a manager on another node.

use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use super::connection::{Connection, Poller};
use super::home::Home;
use super::view::Route;
use crate::config::Config;
use crate::node::net::Links;
use crate::node::outgoing::{self, Dialing};
use crate::wire::auth::Caller;
use crate::wire::node::Opening;
use crate::wire::queue::ext::ToManagerExt;
use crate::wire::queue::{MAX_MESSAGE, Purpose};
use crate::wire::release::Release;

const RECONNECT_DELAY: Duration = Duration::from_millis(200);

enum Phase {
    Closed { retry_at: Instant },
    Connecting(Box<Dialing>),
    Open(Connection<TcpStream>),
}

pub struct Uplink {
    route: Route,
    links: Links,
    phase: Phase,
    last_error: String,
}

impl Uplink {
    pub fn new(route: Route, links: Links, now: Instant) -> Uplink {
        let last_error = format!("{}: no response", route.to.ip());
        Uplink {
            route,
            links,
            phase: Phase::Closed { retry_at: now },
            last_error,
        }
    }

    pub fn route(&self) -> Route {
        self.route
    }

    pub fn last_error(&self) -> &str {
        &self.last_error
    }

    /// Connects if the home needs a manager, and passes messages in both directions.
    pub fn exchange(
        &mut self,
        home: &mut Home,
        config: &Config,
        poller: &mut Poller,
        now: Instant,
    ) {
        let closed = Phase::Closed {
            retry_at: now + RECONNECT_DELAY,
        };
        let next = match std::mem::replace(&mut self.phase, closed) {
            Phase::Closed { retry_at } if now >= retry_at && home.needs_manager() => {
                self.dial(poller)
            }
            closed @ Phase::Closed { .. } => Ok(closed),
            Phase::Connecting(mut dialing) => {
                match dialing.advance(&self.links, &config.security, |it| {
                    poller.watch(it).map(drop)
                }) {
                    Ok(true) => self.transfer(
                        self.join(dialing.stream, config.address, home),
                        home,
                        poller,
                    ),
                    Ok(false) if now > dialing.until => Err(io::ErrorKind::TimedOut.into()),
                    Ok(false) => Ok(Phase::Connecting(dialing)),
                    Err(error) => Err(error),
                }
            }
            Phase::Open(connection) => self.transfer(connection, home, poller),
        };
        match next {
            Ok(phase) => self.phase = phase,
            Err(error) => {
                let to = self.route.to;
                self.last_error = outgoing::reason(*to.ip(), to.port(), &error).what;
                log::debug!("queue manager {}", self.last_error);
                home.manager_lost();
            }
        }
        if !matches!(self.phase, Phase::Open(_)) {
            home.take_messages();
        }
    }

    fn dial(&self, poller: &mut Poller) -> io::Result<Phase> {
        // The connection is root's, because it carries the jobs of all users.
        let caller = Caller::new(0, Release::This);
        let dialing = Dialing::begin(&self.links, self.route.from, self.route.to, (0, 0), caller)?;
        poller.watch(&dialing.stream)?;
        Ok(Phase::Connecting(Box::new(dialing)))
    }

    fn join(&self, stream: TcpStream, address: Ipv4Addr, home: &mut Home) -> Connection<TcpStream> {
        let mut connection = Connection::new(stream, MAX_MESSAGE);
        connection.push(&Opening::Queue(Purpose::Join { home: address }));
        self.push(&mut connection, home.join());
        connection
    }

    fn transfer(
        &self,
        mut connection: Connection<TcpStream>,
        home: &mut Home,
        poller: &mut Poller,
    ) -> io::Result<Phase> {
        while let Some(message) = connection.receive()? {
            home.receive(message, poller);
        }
        for message in home.take_messages() {
            self.push(&mut connection, message);
        }
        connection.flush()?;
        Ok(Phase::Open(connection))
    }

    /// An older manager schedules the jobs without their details.
    fn push(&self, connection: &mut Connection<TcpStream>, message: ToManagerExt) {
        if self.route.has_extensions {
            connection.push_extension(&message);
        } else if let ToManagerExt::Detailed(Some(base), _) = message {
            connection.push(&base);
        }
    }
}
