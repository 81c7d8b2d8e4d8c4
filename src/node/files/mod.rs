//! File services for hosts and wardens: the file cache, and blocking opens of leased files.
//!
//! The cache holds sealed files and segments, per user, and outlives the guests that filled it. A blocked open
//! always has a deadline. A restart of mosd empties the cache, and lets blocked opens proceed.

mod cache;
mod leases;
mod segments;

pub use cache::FileCache;
pub use leases::Leases;
