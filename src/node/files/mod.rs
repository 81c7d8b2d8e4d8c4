//! File services for hosts and wardens: the mapped-file cache, and blocking opens of leased files.
//!
//! The cache holds only sealed files, per user, and outlives the guests that filled it. A blocked open
//! always has a deadline. A restart of mosd empties the cache, and lets blocked opens proceed.

mod cache;
mod leases;

pub use cache::FileCache;
pub use leases::Leases;
