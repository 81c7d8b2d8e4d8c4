//! What the policy of this node is told of the guest.

/// What the policy of this node wants to know of the guest.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weight {
    pub locked: bool,
    /// Whether it is, or is of, a script that has come with its commands; `None`: home has not been asked.
    pub whole: Option<bool>,
    pub needmem: u32,
    pub decay: u32,
    pub cpujob: bool,
    /// How often its statistics were to be forgotten.
    pub cleared: u32,
    /// Calls that the guest could not make itself.
    pub calls: u64,
    /// What these carried to its home and back.
    pub bytes: u64,
}

impl Weight {
    /// What a child begins with.
    pub fn inherited(&self) -> Weight {
        Weight {
            calls: 0,
            bytes: 0,
            ..*self
        }
    }
}
