//! Relayed links: the connections between two nodes, multiplexed on one encrypted carrier that
//! can be replaced. See `docs/internals/links.md`.
//!
//! `cipher`, `records`, `frame`, `session`, `throughput` and `window` are the protocol, and perform no
//! I/O. A `mux` is one link: a session, its `carrier` and its `stream`s. The `server` is the process
//! `mos-link`, which has all links of a node. Other processes use it through `control`.

pub(crate) mod attach;
mod carrier;
mod cipher;
pub(crate) mod control;
mod frame;
mod mux;
mod poller;
pub(crate) mod probe;
mod records;
mod server;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod throughput;
mod window;

pub(crate) use carrier::MAGIC;
pub(crate) use server::serve;
