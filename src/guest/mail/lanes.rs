//! Which descriptors of messages can have a lane ([`crate::guest::lanes`]).

use std::sync::Arc;

use crate::guest::lanes::board::Board;
use crate::guest::lanes::{Closed, Leads, NewLane};
use crate::guest::process::Guest;
use crate::wire::mail::Plug;

impl Guest {
    pub fn open_mail_lane(&self, fd: i32, board: &Arc<Board>) -> Option<NewLane> {
        let (held, office) = (self.plug(fd)?, self.post.office.as_ref()?);
        let mut state = Some(office.state()).filter(|state| !state.is_frozen)?;
        match held.what {
            Plug::To(to) => state.open_lane_to((to, held.impatient), board, self.lanes.logs()),
            Plug::Mailbox(_) if held.impatient || self.post.filter != 0 => None,
            Plug::Mailbox(_) => state.open_lane_from(),
        }
    }

    /// The guest is still busy with messages, though its host hears nothing of that.
    pub fn attend_to_mail(&self) {
        if let Some(office) = &self.post.office {
            office.attend(&mut office.state());
        }
    }

    pub fn close_mail_lane(&self, leads: Leads, closed: &Closed) {
        if let Some(office) = &self.post.office {
            office.close_lane(leads, closed);
        }
    }
}
