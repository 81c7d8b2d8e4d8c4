//! File services for hosts and wardens: the node's cache, and blocking opens of leased files.
//!
//! The event loop answers lookups by name (`cache`). Threads serve local processes (`session`) and
//! other nodes (`peer`). They share the `store` in memory, the `claims`, and the `directory` of
//! what this node has offered to others. All of it is per user.
//!
//! A blocked open always has a deadline. A restart of mosd lets blocked opens proceed, and empties
//! the cache except for the `disk`.

mod cache;
mod claims;
mod directory;
mod disk;
mod leases;
mod peer;
mod session;
mod store;

pub use cache::FileCache;
pub use leases::Leases;
