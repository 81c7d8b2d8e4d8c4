//! The modes set by `mosctl` and `mossetpe`. They are stored in `var/state` until the next boot.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::config::{Overrides, save};
use crate::wire::control::Mode;

/// The field names are part of the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Modes {
    pub off: bool,
    pub stay: bool,
    pub lstay: bool,
    pub block: bool,
    pub isolated: bool,
    map: Option<PathBuf>,
    address: Option<Ipv4Addr>,
    partners: Option<PathBuf>,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    /// The boot ID at the time of saving.
    boot: String,
    modes: Modes,
}

impl Modes {
    /// Reads the modes saved since boot, or returns the defaults.
    pub fn load(file: &Path) -> Modes {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        match ron::from_str::<Saved>(&text) {
            Ok(saved) if saved.boot == boot_id() => saved.modes,
            _ => Modes::default(),
        }
    }

    /// Saves the modes. If that fails, they still apply until mosd exits.
    pub fn save(&self, file: &Path) {
        let saved = Saved {
            boot: boot_id(),
            modes: self.clone(),
        };
        let written = ron::to_string(&saved)
            .map_err(|error| error.to_string())
            .and_then(|text| save(file, &text, 0o644).map_err(|error| error.to_string()));
        if let Err(error) = written {
            log::warn!("cannot save the node's modes: {error}");
        }
    }

    /// After an orderly exit, the next mosd starts turned on and with the default files.
    pub fn save_on_exit(&self, file: &Path) {
        let kept = Modes {
            stay: self.stay,
            lstay: self.lstay,
            block: self.block,
            isolated: self.isolated,
            ..Modes::default()
        };
        kept.save(file);
    }

    /// Sets a mode, and returns whether it changed.
    pub fn set(&mut self, mode: Mode, on: bool) -> bool {
        let mode = match mode {
            Mode::Stay => &mut self.stay,
            Mode::LocalStay => &mut self.lstay,
            Mode::Block => &mut self.block,
            Mode::Isolate => &mut self.isolated,
        };
        std::mem::replace(mode, on) != on
    }

    pub fn overrides(&self) -> Overrides {
        Overrides {
            map: self.map.clone(),
            address: self.address,
            partners: self.partners.clone(),
        }
    }

    pub fn set_overrides(&mut self, overrides: Overrides) {
        self.map = overrides.map;
        self.address = overrides.address;
        self.partners = overrides.partners;
    }

    /// Whether `mos_in_job` configured this node. Nothing else overrides the partners.
    pub fn has_job(&self) -> bool {
        self.partners.is_some()
    }

    /// Whether automatic migration is allowed: for local processes, and for guests.
    pub fn may_migrate(&self) -> (bool, bool) {
        (!self.stay && !self.lstay, !self.stay)
    }
}

fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_persist_until_reboot() {
        let name = format!("mos-modes-{:x}", crate::sys::unix::random_u64());
        let file = std::env::temp_dir().join(name);
        let mut modes = Modes::default();
        assert!(modes.set(Mode::Block, true) && !modes.set(Mode::Block, true));
        modes.set_overrides(Overrides {
            map: Some("/other/map".into()),
            ..Overrides::default()
        });
        modes.save(&file);
        assert_eq!(Modes::load(&file), modes);
        modes.save_on_exit(&file);
        let next = Modes::load(&file);
        assert!(next.block && next.overrides() == Overrides::default());
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, text.replace(boot_id().trim(), "another")).unwrap();
        assert_eq!(Modes::load(&file), Modes::default());
        std::fs::remove_file(&file).unwrap();
    }

    #[test]
    fn what_the_first_release_has_kept_is_read() {
        let file =
            std::env::temp_dir().join(format!("mos-state-{:x}", crate::sys::unix::random_u64()));
        let kept = "modes:(off:false,stay:true,lstay:false,block:true,isolated:false,map:None,address:Some(\"10.0.0.1\"),partners:None)";
        std::fs::write(&file, format!("(boot:{:?},{kept})", boot_id())).unwrap();
        let modes = Modes::load(&file);
        std::fs::remove_file(&file).unwrap();
        assert!(modes.stay && modes.block && !modes.off);
        assert_eq!(modes.overrides().address, Some(Ipv4Addr::new(10, 0, 0, 1)));
    }

    #[test]
    fn staying_is_for_all_or_for_local_processes() {
        let mut modes = Modes::default();
        assert_eq!(modes.may_migrate(), (true, true));
        modes.set(Mode::LocalStay, true);
        assert_eq!(modes.may_migrate(), (false, true));
        modes.set(Mode::Stay, true);
        assert_eq!(modes.may_migrate(), (false, false));
    }
}
