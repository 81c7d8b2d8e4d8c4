//! The files that tell a node of the others.

use std::net::Ipv4Addr;

use crate::allocations::messages::Slot;
use crate::applets::up::protocol::Files;
use crate::applets::up::roster::{FIRST, Member, Roster};
use crate::applets::up::routes::loopback_address;
use crate::config::links::{self, LinksConf, Route};

fn member(number: u32, name: &str) -> Member {
    Member {
        number,
        address: loopback_address(number),
        host: name.into(),
    }
}

/// The maps and links of node `own`. It reaches the others through `hub`, unless they connect to it.
pub fn files(
    roster: &mut Roster,
    slots: &[Slot],
    own: u32,
    hub: Option<(Ipv4Addr, Route)>,
) -> Files {
    let mut conf = LinksConf::default();
    for (number, slot) in (FIRST..).zip(slots) {
        let route = hub.as_ref().map_or(Route::Accept, |it| Route::Via(it.0));
        (conf.routes).extend((number != own).then(|| (loopback_address(number), route)));
        roster.insert(member(number, &slot.name));
    }
    conf.routes.extend(hub);
    // First, so that mosd never knows a node without its route.
    let mut files = vec![(links::FILE.into(), conf.to_string())];
    files.extend(roster.files(&member(own, "")));
    files
}
