//! Finds shared mappings of a file that a lease does not reveal.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;

use super::{MAPS, with_mapping};
use crate::sys::errno::is_absent;
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::sys::writers::{MappedId, if_visible, mapped_id};

/// Whether a visible process has a shared mapping of the file that is or could become writable.
pub(crate) fn has_mapped_writer(id: MappedId) -> io::Result<bool> {
    for Pid(pid) in with_mapping(|it| it.is_shared && it.id == id)?.found {
        // The link has the access mode of the fd that was mapped.
        let is_read_only = |it: &procfs::Mapping| {
            let link = format!(
                "/proc/{}/map_files/{:x}-{:x}",
                procfs::living(pid),
                it.start,
                it.end
            );
            // It may have been unmapped meanwhile.
            fs::symlink_metadata(link)
                .map_or_else(|error| is_absent(&error), |it| it.permissions().readonly())
        };
        let mut maps = if_visible(procfs::maps(pid))?.into_iter();
        if maps.any(|it| it.shared && (it.dev, it.inode) == id && (it.write || !is_read_only(&it)))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The files of which visible processes have shared mappings.
pub(crate) struct SharedMappings(HashSet<MappedId>);

impl SharedMappings {
    pub(crate) fn read() -> io::Result<SharedMappings> {
        let tables = MAPS.scan()?;
        let all = tables.iter().filter_map(|it| it.1.as_deref()).flatten();
        Ok(SharedMappings(
            all.filter(|it| it.is_shared).map(|it| it.id).collect(),
        ))
    }

    /// `inode` is from stat(2). The file is opened only if its device has to be compared.
    pub(crate) fn may_include(&self, inode: u64, open: impl FnOnce() -> Option<File>) -> bool {
        // overlayfs may store the number of the layer in the high bits.
        self.0.iter().any(|it| it.1 as u32 == inode as u32)
            && open()
                .and_then(|it| mapped_id(&it).ok())
                .is_none_or(|id| self.0.contains(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_of_another_device_is_another_file() {
        let open = || File::open("/proc/self/exe").ok();
        let (dev, inode) = mapped_id(&open().unwrap()).unwrap();
        assert!(SharedMappings([(dev, inode)].into()).may_include(inode, open));
        assert!(!SharedMappings([(dev + 1, inode)].into()).may_include(inode, open));
    }
}
