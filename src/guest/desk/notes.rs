//! What shortcuts need of mosd and the warden.

use std::io;

use super::Desk;
use crate::sys::process::random;
use crate::wire::channel::{TOKEN_LEN, Token};
use crate::wire::control::ToMosd;
use crate::wire::ctl::FromHost;

impl Desk {
    /// Has mosd, which may be a new one, hand over who comes by the guest's door.
    ///
    /// # Errors
    ///
    /// When mosd does not run.
    pub fn open_door(&mut self) -> io::Result<Token> {
        let mut new = [0; TOKEN_LEN];
        random(&mut new)?;
        let door = *self.door.get_or_insert(new);
        if self.is_quiet() {
            self.introduce();
        }
        self.client()?.send(&ToMosd::Door { door })?;
        Ok(door)
    }

    /// Hears the other hosts, if something has `come` by a link, and says what is due.
    pub fn serve_shortcuts(&mut self, come: bool) {
        self.shortcuts.serve(come);
        self.send_notes();
    }

    pub fn send_notes(&mut self) {
        for note in std::mem::take(&mut self.shortcuts.notes) {
            self.tell(&FromHost::Note(note));
        }
    }
}
