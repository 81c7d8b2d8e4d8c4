//! What it means that a call is interrupted: by a signal, or because its thread is stopped to be moved or saved. The program must see what it would
//! see natively, and nothing of the stop.
//!
//! | question | answered by |
//! |---|---|
//! | Is the call repeated after a handler, or does it fail with `EINTR`? | [`codes`] |
//! | In which call is a stopped thread, and how does that go on elsewhere? | [`resume`] |
//! | Where is its time-out, and which signals does it hold back? | [`timeouts`], [`sockets`] |
//! | What is left of a transfer? | [`transfers`] |
//! | Does a wait end although a signal has come? | [`children`] |
//!
//! These rules hold everywhere. `guest::task::restart` applies them to guests, and `home::mover::interrupted` to processes at home.

pub mod children;
pub mod codes;
pub mod resume;
pub mod sockets;
pub mod timeouts;
pub mod transfers;
