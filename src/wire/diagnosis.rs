//! The answer to `Opening::Diagnose`: a node's check of its own configuration.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// Each problem and its remedy.
    pub faults: Vec<(String, String)>,
    /// Valid settings whose effect may be unintended.
    pub notes: Vec<String>,
    /// A checksum of the queue's policies. `None` if `queue.conf` is invalid.
    pub queue: Option<u32>,
    /// `None` if `batch.conf` is invalid.
    pub accepts_batch: Option<bool>,
}
