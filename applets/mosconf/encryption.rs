//! The dialog for `encryption`.

use std::io::{self, BufRead, Write};

use crate::config::Encryption;
use crate::sys::ktls;
use crate::wire::client::Client;
use crate::wire::load::Load;

use super::Session;
use crate::applets::cluster;

const CHOICES: &str = "Connections between nodes are encrypted with kernel TLS, or else by a relay.
  required:  refuse nodes that do not encrypt
  preferred: encrypt whenever both nodes can
  off:       never encrypt";

impl<R: BufRead, W: Write> Session<R, W> {
    pub fn encryption(&mut self) -> io::Result<()> {
        let file = self.paths.encryption();
        let default = match !file.exists() && self.all_can_encrypt() {
            true => Encryption::Required,
            false => self.or_said(Encryption::read(&file), Encryption::default())?,
        };
        self.talk.say(CHOICES)?;
        let setting =
            self.talk
                .ask_until("Encryption", &default.to_string(), str::parse::<Encryption>)?;
        self.write_kept(&file, &format!("{setting}\n"), |_| Ok(()))
    }

    /// Chooses `required` for a new node that has no setting yet, if that is possible.
    pub(super) fn require_encryption(&mut self) -> io::Result<()> {
        let file = self.paths.encryption();
        if file.exists() || !self.all_can_encrypt() {
            return Ok(());
        }
        self.talk
            .say("This node will require encryption; menu item 12 changes that.")?;
        self.write_kept(&file, "required\n", |_| Ok(()))
    }

    /// Without a running mosd, only this node is known. The kernel of an image is unknown.
    fn all_can_encrypt(&self) -> bool {
        let status = || cluster::status(&mut Client::connect(&self.paths)?);
        let encrypts = |(load, _): (Load, _)| load.flags & Load::ENCRYPTS != 0;
        let nodes = || status().map(|it| it.nodes).unwrap_or_default();
        !self.image && ktls::available() && nodes().iter().all(|it| it.load.is_some_and(encrypts))
    }
}
