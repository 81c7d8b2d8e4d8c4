//! The receiving end's common half: announce a channel, wait for the deputy, take it over.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::image::Thread;
use crate::migrate::deputy::ticket::Ticket;
use crate::migrate::deputy::{Deputy, Meanwhile, Spare};
use crate::migrate::error::ProtocolError;
use crate::migrate::source::{FRAME_LIMIT, Toll};
use crate::migrate::{SILENCE, fault};
use crate::sys::poll::Interest;
use crate::sys::process::random;
use crate::sys::timeout::scaled;
use crate::wire::channel::TOKEN_LEN;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::node::{Built, Switching};

/// How long the deputy may take to open the channel that it was told to open.
pub const CHANNEL_WAIT: Duration = Duration::from_secs(20);

/// Where channels of deputies arrive: a connection to the mosd of this node, which takes them in.
pub trait Reception {
    /// Has mosd expect a channel that announces itself so.
    fn expect(&mut self, token: &str) -> io::Result<()>;

    /// Waits until all channels that announce themselves so are there.
    fn channels(&mut self, tokens: &[String]) -> io::Result<BTreeMap<String, OwnedFd>>;

    /// What is done while a deputy keeps the receiver waiting.
    fn meanwhile(&self) -> Option<Arc<dyn Meanwhile>>;

    /// Whether channels must be encrypted. Those of a mover do not leave the home node.
    fn encrypts(&self) -> bool {
        false
    }
}

/// Says that the process is built and takes over the deputies of its threads; and what the move takes.
pub fn take_deputies(
    conn: &mut TcpStream,
    reception: &mut impl Reception,
    port: u16,
    threads: &[Thread],
) -> io::Result<(Vec<Deputy>, Toll)> {
    let mut tokens = Vec::with_capacity(threads.len());
    for _ in threads {
        tokens.push(announce_channel(reception)?);
    }
    let issue = |token: &String| Ticket::issue(token, reception.encrypts());
    let (tickets, keys): (Vec<_>, Vec<_>) = tokens.iter().map(issue).unzip();
    fault::point("target.ready")?;
    write_frame(
        conn,
        &Built::Ready {
            port,
            tokens: tickets,
        },
    )?;
    let meanwhile = reception.meanwhile();
    if let Some(meanwhile) = &meanwhile {
        await_word(conn, &**meanwhile)?;
    }
    let switching: Switching = read_frame(conn, FRAME_LIMIT)?;
    let toll = Toll::new(switching.figures, Instant::now());
    fault::point("target.channel")?;
    if [switching.fds.len(), switching.spares.len()] != [threads.len(); 2] {
        return Err(ProtocolError::ChannelMismatch.into());
    }
    let mut channels = reception.channels(&tokens)?;
    fault::point("target.take")?;
    let mut deputies = Vec::with_capacity(threads.len());
    let numbers = switching.fds.into_iter().zip(switching.spares);
    let issued = tokens.iter().zip(keys);
    for ((thread, (token, keys)), (opened, former)) in threads.iter().zip(issued).zip(numbers) {
        let channel = channels.remove(token).ok_or(io::ErrorKind::NotConnected)?;
        if let Some(keys) = keys {
            keys.install(&channel)?;
        }
        let mut deputy = Deputy::new(channel, thread.stub, thread.channel_fd);
        if let Some(meanwhile) = &meanwhile {
            deputy = deputy.attended(Arc::clone(meanwhile))?;
        }
        deputy.take_over(Spare { former, opened })?;
        deputies.push(deputy);
    }
    Ok((deputies, toll))
}

/// Waits until the sender says more, or has been silent for too long: the next read finds out. Its process may have been stopped on its way.
pub fn await_word(conn: &TcpStream, meanwhile: &dyn Meanwhile) -> io::Result<()> {
    let word = [(conn.as_raw_fd(), Interest::Read)];
    meanwhile.wait(&word, Some(scaled(SILENCE))).map(drop)
}

/// Has mosd expect a channel; its token, as text.
pub fn announce_channel(reception: &mut impl Reception) -> io::Result<String> {
    let mut raw = [0; TOKEN_LEN];
    random(&mut raw)?;
    let token: String = raw.iter().map(|byte| format!("{byte:02x}")).collect();
    reception.expect(&token)?;
    Ok(token)
}

/// A mover's, which has nothing else to do.
impl Reception for Client {
    fn expect(&mut self, token: &str) -> io::Result<()> {
        let token = token.to_owned();
        self.send(&ToMosd::Expect { token })
    }

    fn channels(&mut self, tokens: &[String]) -> io::Result<BTreeMap<String, OwnedFd>> {
        let deadline = Instant::now() + scaled(CHANNEL_WAIT);
        let mut channels = BTreeMap::new();
        while channels.len() < tokens.len() {
            self.wait_readable(deadline.saturating_duration_since(Instant::now()))?;
            match self.recv()? {
                (FromMosd::Channel { token }, Some(fd)) if tokens.contains(&token) => {
                    channels.insert(token, fd);
                }
                (FromMosd::Error(why), _) => return Err(io::Error::other(why)),
                _ => {}
            }
        }
        Ok(channels)
    }

    fn meanwhile(&self) -> Option<Arc<dyn Meanwhile>> {
        None
    }
}

/// The name of [`Reception::channels`] in earlier releases.
pub fn await_channels(
    client: &mut Client,
    tokens: &[String],
) -> io::Result<BTreeMap<String, OwnedFd>> {
    client.channels(tokens)
}
