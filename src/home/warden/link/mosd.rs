//! The connection to the local mosd, which may be restarted at any time.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::wire::again::with_mosd;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::cpu::Cpu;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

pub struct Mosd {
    tree: u64,
    client: Option<Client>,
    retry_at: Instant,
}

fn register(mut client: Client, tree: u64) -> io::Result<(Client, Ipv4Addr, Cpu)> {
    let welcome = client.register(&ToMosd::Warden { tree, log: false })?;
    client.set_nonblocking(true)?;
    Ok((client, welcome.address, welcome.cpu))
}

impl Mosd {
    /// Registers the job. Also returns this node's address and CPU features.
    pub fn connect(tree: u64) -> io::Result<(Mosd, Ipv4Addr, Cpu)> {
        let (client, address, cpu) = with_mosd(|client| register(client, tree))?;
        Ok((
            Mosd {
                tree,
                client: Some(client),
                retry_at: Instant::now(),
            },
            address,
            cpu,
        ))
    }

    /// Tries to reconnect if that is due. Returns whether it tried.
    pub fn retry(&mut self, now: Instant) -> bool {
        let due = self.deadline().is_some_and(|at| now >= at);
        if due {
            self.retry_at = now + RECONNECT_INTERVAL;
            let registered =
                Client::connect(&Paths::from_env()).and_then(|new| register(new, self.tree));
            self.client = registered.ok().map(|(client, ..)| client);
        }
        due
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.client.is_none().then_some(self.retry_at)
    }

    pub fn is_connected(&self) -> bool {
        self.client.is_some()
    }

    pub fn fd(&self) -> Option<RawFd> {
        self.client.as_ref().map(AsRawFd::as_raw_fd)
    }

    pub fn close(&mut self) {
        self.client = None;
    }

    /// Discards the message if mosd is gone: its successor does not wait for it.
    pub fn send(&mut self, message: &ToMosd) {
        self.client.take_if(|client| client.send(message).is_err());
    }

    pub fn receive(&mut self) -> Option<(FromMosd, Option<OwnedFd>)> {
        self.client.as_mut()?.try_recv().unwrap_or_else(|error| {
            log::info!("lost the connection to mosd: {error}");
            self.close();
            None
        })
    }
}
