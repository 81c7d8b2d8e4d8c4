//! Messages on mosd's control socket for placing batch jobs.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Which nodes accept this user's batch jobs?
    Candidates,
    /// Choose the best of `nodes`, and count a job there until the asking process exits.
    Choose {
        nodes: Vec<Ipv4Addr>,
        megabytes: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Candidates(Vec<Ipv4Addr>),
    Chosen(Ipv4Addr),
    /// No node has enough free memory now.
    Wait,
    /// No node has that much memory.
    TooLarge,
}
