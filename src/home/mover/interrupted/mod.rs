//! Takes threads at home out of the calls in which they are stopped, and puts them back in, by the rules of [`crate::syscall::interrupted`].

pub mod armed;
pub mod begun;
pub mod lasting;
pub(crate) mod rollback;
pub mod times;
pub mod transfers;
pub mod transfers_back;
pub mod waits;
