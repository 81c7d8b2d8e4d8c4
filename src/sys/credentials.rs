//! The groups and capabilities of a process.

use std::io;

use rustix::thread::CapabilitySet;

use super::procfs;

pub struct Credentials {
    /// The group IDs and the supplementary groups, as `/proc/PID/status` lists them.
    groups: [String; 2],
    effective: u64,
    bounding: u64,
}

impl Credentials {
    /// # Errors
    ///
    /// If the process has exited.
    pub fn of(pid: i32) -> io::Result<Credentials> {
        let status = procfs::text(procfs::living(pid), "status")?;
        let field = |name: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(name));
            value.unwrap_or_default().trim()
        };
        let set = |name| u64::from_str_radix(field(name), 16).map_err(io::Error::other);
        Ok(Credentials {
            groups: ["Gid:", "Groups:"].map(|name| field(name).to_owned()),
            effective: set("CapEff:")?,
            bounding: set("CapBnd:")?,
        })
    }

    /// Whether it has the privileges of `CAP_CHECKPOINT_RESTORE` in its user namespace.
    pub fn may_restore(&self) -> bool {
        const CAP_SYS_ADMIN: u32 = 21;
        const CAP_CHECKPOINT_RESTORE: u32 = 40;
        self.effective & (1 << CAP_SYS_ADMIN | 1 << CAP_CHECKPOINT_RESTORE) != 0
    }

    /// Whether it can give a child another user and group, and still trace and kill that child.
    pub(crate) fn may_supervise_other_users(&self) -> bool {
        let needed = CapabilitySet::KILL
            | CapabilitySet::SETGID
            | CapabilitySet::SETUID
            | CapabilitySet::SYS_PTRACE;
        CapabilitySet::from_bits_retain(self.effective).contains(needed)
    }

    pub fn has_groups_of(&self, other: &Credentials) -> bool {
        self.groups == other.groups
    }

    pub fn has_capabilities_of(&self, other: &Credentials) -> bool {
        other.effective & !self.effective == 0 && other.bounding & !self.bounding == 0
    }
}
