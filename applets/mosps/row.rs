use crate::wire::control::ProcInfo;
use crate::wire::queue::JobId;

use crate::applets::proc::Stat;
use crate::applets::queue::progress::Counts;

/// A process with all that is shown of it.
pub struct Row {
    pub info: ProcInfo,
    pub stat: Stat,
    pub gid: u32,
    /// The name that `mos up` has for the node on which it runs remotely.
    pub host: Option<String>,
    pub job: Option<JobId>,
    /// With `-S`: what it is shown for.
    pub queue: Option<Counts>,
}
