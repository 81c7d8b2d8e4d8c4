//! The process from which the next guest in a place is made. After a young process it is a copy of that as it came, which never runs.

use crate::image::FileArea;
use crate::image::template::Shape;
use crate::migrate::tracee;

/// It is stopped, traced by this thread, and ends when it is dropped.
pub struct Template {
    pub tid: i32,
    pub shape: Shape,
    /// What it maps, by inodes here.
    pub files: Vec<(u64, FileArea)>,
}

impl Drop for Template {
    fn drop(&mut self) {
        // The kernel may have killed it for its memory.
        let _ = tracee::kill(self.tid);
        while tracee::wait(self.tid).is_ok_and(|status| !status.is_end()) {}
    }
}
