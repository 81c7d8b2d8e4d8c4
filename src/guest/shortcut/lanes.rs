//! Shortcuts as lanes ([`crate::guest::lanes`]).

use crate::guest::lanes::board::Board;
use crate::guest::lanes::{Closed, NewLane};
use crate::guest::process::Guest;
use crate::wire::shortcut::Key;

impl Guest {
    pub fn open_shortcut_lane(&self, key: Key) -> Option<NewLane> {
        let taken = self.lanes.logs();
        self.desk()
            .shortcuts
            .get(key)?
            .become_lane(taken, self.lanes.spins())
    }

    pub fn close_shortcut_lane(&self, key: Key, closed: &Closed, board: &Board) {
        self.desk().shortcuts.end_lane(key, closed, board);
    }
}
