//! Ends, repeats or continues interrupted calls of guests, by the rules of [`crate::syscall::interrupted`].

mod forwarded;
pub mod hold;
pub mod repeat;
pub mod timed;
