//! Warns as soon as a job has outgrown the space for its checkpoints.

use crate::home::checkpoint::saved::unfinished::place;
use crate::home::warden::tree::Process;
use crate::wire::units::bytes;

#[derive(Default)]
pub struct Space {
    /// The size of the job at which the filesystem is asked again.
    next_size: u64,
}

impl Space {
    /// `size` is the memory of the job that `first` leads. Returns a warning at most once.
    pub fn check(&mut self, first: &Process, size: u64) -> Option<String> {
        let name = first.settings().checkpoint_file.as_ref();
        let name = name.filter(|_| size > self.next_size)?;
        self.next_size = size + size / 8;
        let status = rustix::fs::statvfs(place(first.pid().0, name).parent()?).ok()?;
        let free = status.f_bavail.saturating_mul(status.f_frsize);
        (status.f_blocks > 0 && free < size).then(|| {
            self.next_size = u64::MAX;
            format!(
                "warning: the job has {} of memory, but only {} are free for the checkpoints {name}.*; \
                 it cannot be saved until there is room",
                bytes(size as f64),
                bytes(free as f64)
            )
        })
    }
}
