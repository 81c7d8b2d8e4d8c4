//! The job's memory at home: how much is left, and who gets it (`docs/internals/home-memory.md`).
//!
//! Nothing here is inherited on fork. A new warden needs none of the state, because hosts repeat
//! their offers and their requests for space.

mod account;
mod compactor;
mod journals;
mod pressure;
mod returns;

pub(super) use self::account::{Account, Room, private_bytes};
pub(super) use self::journals::Journals;
pub(super) use self::pressure::{Excess, Pressure, Usage};
pub(super) use self::returns::{Decision, Demand, Offer, Regrowth, Returns, Shortage, Urgency};
