//! Placement and migration policy: pure, no clock, socket, file or random source.
//!
//! Every decision compares the times that `estimate` gives for a process on different nodes; see `docs/internals/balancing.md`.
//!
//! Information on others is old, and others act on it too. So the target is asked first ([`Ask`]), knows its own load and what it
//! has promised to others, and says yes or no. Its replies, and the processes that cannot wait for one, are recorded in the `ledger`.

mod balancer;
mod compat;
mod estimate;
mod freezing;
mod headroom;
mod ledger;
mod links;
mod model;
mod pools;
mod promises;
mod sharing;
mod stream;
mod trend;
mod weights;

pub use balancer::{Asking, Balancer, Choice, Granted, Subject};
pub(crate) use balancer::{Interest, LoginNode, Stake, Tenant};
pub use freezing::{Candidate, FreezeOrder, FreezeRules, Freezer};
pub(crate) use links::{Link, Links, Observed};
pub use model::{Bound, Costs, Process, Site};
pub use promises::{Answer, Ask, Bargain, VALID as RESERVATION_MS};
pub(crate) use sharing::{Group, Sharing};
pub(crate) use trend::Trend;
pub(crate) use weights::ThreadUse;

/// Milliseconds, as in `gossip`.
pub use crate::gossip::Time;

// Paths of earlier releases.
#[doc(hidden)]
pub use self::{Bargain as Word, Site as Place, Subject as What};
