//! The configuration in force, and its reloading. An invalid version never replaces a valid one.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::modes::Modes;
use crate::config::{
    Config, ConfigError, Fingerprint, Member, NodeMap, Overrides, Paths, UserView, save,
};
use crate::node::clients::is_trusted;
use crate::wire::control::Mode;

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub struct Settings {
    config: Config,
    modes: Modes,
    /// Replaced configurations, kept until no process depends on nodes that only they list.
    previous: Vec<Config>,
    fingerprint: Fingerprint,
    next_check: Instant,
    await_map: bool,
    /// Why the last reload failed.
    error: Option<String>,
}

impl Settings {
    pub fn load(paths: &Paths, await_map: bool) -> Result<Settings, String> {
        let modes = Modes::load(&paths.state());
        Ok(Settings {
            fingerprint: Fingerprint::of(paths, &modes.overrides()),
            config: read_config(paths, &modes.overrides(), await_map)?,
            modes,
            previous: Vec::new(),
            next_check: Instant::now(),
            await_map,
            error: None,
        })
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn modes(&self) -> &Modes {
        &self.modes
    }

    /// Sets and saves a mode. Returns whether it changed.
    pub fn set_mode(&mut self, mode: Mode, on: bool) -> bool {
        let changed = self.modes.set(mode, on);
        if changed {
            self.modes.save(&self.config.paths.state());
        }
        changed
    }

    pub fn turn_off(&mut self) {
        self.modes.off = true;
        self.modes.save(&self.config.paths.state());
    }

    pub fn turn_on(&mut self, overrides: Overrides) {
        self.modes.set_overrides(overrides);
        self.modes.off = false;
        self.modes.save(&self.config.paths.state());
    }

    pub fn next_deadline(&self) -> Instant {
        self.next_check
    }

    pub fn check_now(&mut self) {
        self.next_check = Instant::now();
    }

    /// Whether the files are due for a check. If so, schedules the next one.
    pub fn begin_check(&mut self, now: Instant) -> bool {
        let due = now >= self.next_check;
        if due {
            self.next_check = now + CHECK_INTERVAL;
        }
        due
    }

    pub fn needs_reload(&self) -> bool {
        Fingerprint::of(&self.config.paths, &self.modes.overrides()) != self.fingerprint
            || self.error.is_some()
    }

    /// Reads and validates the files without applying them. `in_use`: the node has processes.
    pub fn read(&mut self, overrides: &Overrides, in_use: bool) -> Result<Config, String> {
        // Taken first, so that a change during the read causes another reload.
        self.fingerprint = Fingerprint::of(&self.config.paths, overrides);
        let config = read_config(&self.config.paths, overrides, self.await_map)?;
        if in_use && (config.address != self.config.address || config.ports != self.config.ports) {
            return Err("cannot change this node's address or ports while it has guests or programs running under mosrun".into());
        }
        Ok(config)
    }

    /// Ends a reload: puts the configuration in force, or records the error.
    pub fn commit(&mut self, result: Result<Config, String>) -> Result<(), String> {
        self.error = result.as_ref().err().cloned();
        self.previous
            .push(std::mem::replace(&mut self.config, result?));
        Ok(())
    }

    pub fn error(&self) -> Option<String> {
        self.error.clone()
    }

    pub fn has_previous(&self) -> bool {
        !self.previous.is_empty()
    }

    pub fn drop_previous(&mut self) {
        self.previous.clear();
    }

    /// A node's address in the current map, or else in a previous one.
    pub fn lookup(&self, address: Ipv4Addr) -> Option<Ipv4Addr> {
        let mut configs = std::iter::once(&self.config).chain(&self.previous);
        configs.find_map(|config| config.canonical(address))
    }

    /// Whether the node waits for its first map, which any peer with the secret may supply.
    pub fn awaits_map(&self) -> bool {
        self.await_map && !self.config.paths.map().exists()
    }

    /// Stores the map and node numbers that `mos_autoconf` sends from another node.
    pub fn install_map(
        &self,
        from: Ipv4Addr,
        uid: u32,
        (map, view): (&str, Option<&str>),
    ) -> Result<(), String> {
        let ours = self.config.canonical(from);
        let ours = ours.is_some_and(|node| self.config.member(node) == Some(Member::Own));
        if !is_trusted(uid) || !(ours || self.awaits_map()) {
            return Err(format!(
                "{from} is not in this node's cluster, and this node already has a map"
            ));
        }
        let paths = self.config.paths.clone();
        let text = |error: ConfigError| error.to_string();
        let parsed = NodeMap::parse(map, &paths.map(), &self.config.hosts).map_err(text)?;
        if parsed.canonical(self.config.address).is_none() {
            return Err(format!("{} is not in that map", self.config.address));
        }
        if let Some(view) = view {
            let view = UserView::renumbered(view, &paths, &self.config.hosts).map_err(text)?;
            save(&paths.userview(), &view, 0o644).map_err(text)?;
        }
        save(&paths.map(), map, 0o644).map_err(text)?;
        log::info!("configured by {from}");
        Ok(())
    }
}

fn read_config(paths: &Paths, overrides: &Overrides, await_map: bool) -> Result<Config, String> {
    let alone = await_map && overrides.map.is_none() && !paths.map().exists();
    let read = if alone {
        Config::alone(paths, overrides)
    } else {
        Config::read_with(paths, overrides)
    };
    read.map_err(|error| error.to_string())
}
