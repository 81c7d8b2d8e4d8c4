use mos::wire::control::ProcInfo;
use mos::wire::queue::JobId;

use crate::proc::Stat;
use crate::queue::progress::Counts;

/// A process with all that is shown of it.
pub struct Row {
    pub info: ProcInfo,
    pub stat: Stat,
    pub gid: u32,
    pub job: Option<JobId>,
    /// With `-S`: what it is shown for.
    pub queue: Option<Counts>,
}
