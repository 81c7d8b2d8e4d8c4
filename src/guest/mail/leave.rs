//! What a guest has of messages goes with it. Where it goes home, or executes a program there, home keeps that until it has a host again.

use std::io;
use std::time::Duration;

use crate::guest::descriptors::Lives;
use crate::guest::post::{PlugState, Post};
use crate::guest::process::Guest;
use crate::mail::carried::Carried;
use crate::migrate::deputy::checked;
use crate::sys::{abi, plug};
use crate::wire::codec;
use crate::wire::ctl::MAIL_PARK;
use crate::wire::mail::Plug;
use crate::wire::refusal::Refusal;

/// So much is written at once.
const PART: usize = 256 << 10;
/// Messages that are under way arrive sooner, unless a node is out of reach.
const SETTLES: Duration = Duration::from_secs(1);

impl Guest {
    /// It has come with this.
    ///
    /// # Errors
    ///
    /// When it cannot be understood, or descriptors have run out.
    pub fn mail_arrives(&mut self, carried: &[u8]) -> io::Result<()> {
        if carried.is_empty() {
            return Ok(());
        }
        let carried: Carried = codec::decode(carried)?;
        let held = |(inode, what): &(u64, Plug)| {
            let held = PlugState {
                what: *what,
                impatient: carried.impatient.contains(inode),
                // Ends are left full.
                bytes: matches!(what, Plug::To(_)).then_some(plug::FULL as u16),
                turn: 0,
                is_shared: true,
            };
            (*inode, held)
        };
        if carried.fds.is_empty() {
            return Ok(());
        }
        for (fd, inode) in &carried.fds {
            self.descriptors.settle(*fd, Lives::Plug(*inode));
        }
        self.post = Post {
            plugs: carried.plugs.iter().map(held).collect(),
            filter: carried.filter,
            ..Post::default()
        };
        self.office_with(carried)?;
        self.forget_closed()
    }

    /// What it takes along; nothing is taken or sent from now on, until [`Guest::mail_stays`].
    pub fn mail_leaves(&mut self) -> Vec<u8> {
        if self.post.is_empty() {
            return Vec::new();
        }
        codec::encode(&self.carried())
    }

    fn carried(&self) -> Carried {
        let post = &self.post;
        let carried = post.office.as_ref().map(|office| office.freeze());
        let impatient = post.plugs.iter().filter(|(_, held)| held.impatient);
        Carried {
            fds: self.descriptors.plugs().collect(),
            plugs: post
                .plugs
                .iter()
                .map(|(inode, held)| (*inode, held.what))
                .collect(),
            impatient: impatient.map(|(inode, _)| *inode).collect(),
            filter: post.filter,
            ..carried.unwrap_or_default()
        }
    }

    /// Waits until all that was sent has arrived: at home, the process may end, or do what others learn of, before it has a host again.
    ///
    /// # Errors
    ///
    /// When it takes too long.
    pub fn settle_mail(&self) -> Result<(), Refusal> {
        let office = self.post.office.as_ref();
        match office.is_none_or(|office| office.settle(SETTLES)) {
            true => Ok(()),
            false => Err(Refusal::passing(
                "messages that it sent are still in transit",
            )),
        }
    }

    /// Leaves all at home. Whoever reads or sends there, before the process has a host again, waits for that. `executes`: another program has it.
    ///
    /// # Errors
    ///
    /// Those of the channel.
    pub fn park_mail(&mut self, t: usize, executes: bool) -> io::Result<()> {
        if self.post.is_empty() {
            return Ok(());
        }
        self.fill_ends(t)?;
        let mut carried = self.carried();
        self.post.is_parked = true;
        if carried.mailbox.is_none() && carried.lines.is_empty() && carried.impatient.is_empty() {
            return Ok(());
        }
        if executes {
            carried.filter = 0;
        }
        let deputy = &mut self.threads[t].deputy;
        let fd = checked(deputy.ask_warden(MAIL_PARK, 2, 0)?)? as i32;
        let bytes = codec::encode(&carried);
        let mut at = 0;
        while at < bytes.len() {
            let part = &bytes[at..bytes.len().min(at + PART)];
            at += checked(deputy.write_part(fd, at as u64, part)?)? as usize;
        }
        deputy.call(abi::SYS_CLOSE, [fd as u64, 0, 0, 0, 0, 0])?;
        self.take_queued_signals(t)
    }

    /// It stays after all.
    ///
    /// # Errors
    ///
    /// Those of the channel.
    pub fn mail_stays(&mut self, t: usize) -> io::Result<()> {
        if std::mem::take(&mut self.post.is_parked) {
            self.threads[t].deputy.ask_warden(MAIL_PARK, 1, 0)?;
            self.take_queued_signals(t)?;
        }
        if let Some(office) = &self.post.office {
            office.thaw();
        }
        Ok(())
    }
}
