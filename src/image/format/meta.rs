//! All of a moving process but the contents of its memory.

use std::io;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::image::format::program::{Program, incomplete};
use crate::image::format::ranges::{Range, ascend};
use crate::image::format::rollback::WayBack;
use crate::image::format::vma_flags::Marks;

/// What a move sends, in one frame before the pages. A checkpoint has the program alone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Meta {
    pub program: Program,
    pub seat: Seat,
    pub journey: Logbook,
}

/// What ties a process to its home.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Seat {
    pub home: HomeId,
    /// What its user wants done about unsupported calls (`-e`, `-w`, …).
    pub unsupported: u8,
    /// Descriptors of its common memory. At home they show stale contents while it is away.
    pub held: Vec<i32>,
    /// Open files in which it reads of itself.
    pub looks: Vec<OwnFile>,
    /// Its tree has private files (`mosrun -X`).
    pub private: bool,
}

/// What is recorded of a process's journey, from leaving home until it is back.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Logbook {
    /// CLOCK_MONOTONIC and CLOCK_BOOTTIME of the home node minus CLOCK_REALTIME, in nanoseconds.
    pub monotonic_offset_ns: i64,
    pub boottime_offset_ns: i64,
    /// CPU time at other nodes so far, in nanoseconds.
    pub cpu_away_ns: u64,
    pub nmigs: u32,
    /// The properties that its memory still has at home; `None`: to be looked up there.
    pub home_marks: Option<Marks>,
    /// Anonymous memory of which home has the same contents as this image, in ascending order; `None`: all of it.
    pub home_has: Option<Vec<Range>>,
    /// How it goes on from what home has, if it is to survive its node.
    pub way_back: Option<WayBack>,
}

impl Meta {
    /// Checks an image from the wire.
    ///
    /// # Errors
    ///
    /// `InvalidData` when it cannot be the image of a process.
    pub fn check(&self) -> io::Result<()> {
        let journey = &self.journey;
        if !ascend(journey.home_has.as_deref().unwrap_or_default())
            || !journey.home_marks.as_ref().is_none_or(Marks::can_be)
        {
            return Err(incomplete());
        }
        self.program.check()
    }
}

/// Whose process it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeId {
    pub node: Ipv4Addr,
    pub pid: i32,
    pub tree: u64,
    pub uid: u32,
    pub gid: u32,
}

impl Default for HomeId {
    fn default() -> Self {
        HomeId {
            node: Ipv4Addr::UNSPECIFIED,
            pid: 0,
            tree: 0,
            uid: 0,
            gid: 0,
        }
    }
}

/// An open file of `/proc` in which a process reads of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnFile {
    pub fd: i32,
    /// As home names it.
    pub path: String,
    /// What it was told away from home, and how much of that it has read. Home's kernel has the same of what it was told there.
    pub text: Vec<u8>,
    pub read: u64,
}
