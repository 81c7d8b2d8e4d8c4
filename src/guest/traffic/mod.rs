//! What a host does with the lanes of its guest ([`crate::guest::lanes`]).

mod close;
mod open;
