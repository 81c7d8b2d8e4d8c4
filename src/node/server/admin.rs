//! Dispatches administrative requests, and distributes a new configuration to the subsystems.

use std::time::Instant;

use super::{GOSSIP, LISTENER, Server};
use crate::config::{Config, Overrides};
use crate::node::clients::{ClientId, Message, is_trusted};
use crate::node::events::log_admin;
use crate::node::net;
use crate::node::policy::Goal;
use crate::wire::control::{Admin, FromMosd, Mode};

const NOT_TRUSTED: &str = "permission denied: only the super-user of this node can do that";

impl Server {
    pub(super) fn admin(&mut self, client: ClientId, uid: u32, request: Admin) {
        match self.apply_admin(uid, request) {
            Ok(Some(goal)) => self.policy.wait_for(client, goal),
            Ok(None) => self.send(Message::done(client)),
            Err(why) => {
                log::warn!("the request of user {uid} failed: {why}");
                self.send(Message::error(client, why));
            }
        }
    }

    /// Turns the node off, and sends its guests to other servers or home.
    pub(super) fn evacuate(&mut self) {
        log::warn!("the machine is shutting down; evacuating its guests");
        self.schedule(|sched, cx| sched.disperse_guests(cx, Instant::now()));
        self.cluster.settings_mut().turn_off();
        self.policy.invalidate();
        self.policy.wait_for(ClientId::MOSD, Goal::Evacuated);
    }

    /// Sends the guests to other servers, and leaves the rest where they are.
    pub(super) fn disperse(&mut self, client: ClientId, uid: u32) {
        if !is_trusted(uid) {
            return self.send(Message::error(client, NOT_TRUSTED));
        }
        self.schedule(|sched, cx| sched.disperse_guests(cx, Instant::now()));
        let reply = FromMosd::Lasts(self.sched.is_migrating());
        self.send(Message::new(client, reply));
    }

    /// Returns the goal that the reply must wait for, if any.
    fn apply_admin(&mut self, uid: u32, request: Admin) -> Result<Option<Goal>, String> {
        if !is_trusted(uid) {
            return Err(NOT_TRUSTED.into());
        }
        log_admin(uid, &request);
        let wait = match request {
            Admin::Expel => return Ok(Some(Goal::NoGuests)),
            Admin::Bring => return Ok(Some(Goal::AllHome)),
            Admin::Evacuate => {
                self.apply_admin(uid, Admin::Off { wait: false })?;
                return Ok(Some(Goal::Evacuated));
            }
            Admin::Set { mode, on } => {
                if self.cluster.settings_mut().set_mode(mode, on) {
                    self.policy.invalidate();
                }
                mode == Mode::Isolate && on
            }
            Admin::Off { wait } => {
                self.cluster.settings_mut().turn_off();
                self.policy.invalidate();
                wait
            }
            Admin::Configure {
                map,
                address,
                partners,
                wait,
            } => {
                let overrides = Overrides {
                    map,
                    address,
                    partners,
                };
                self.reload_with(&overrides)?;
                self.cluster.settings_mut().turn_on(overrides);
                wait
            }
            Admin::Reread { wait } => self.reload().map(|()| wait)?,
        };
        Ok(wait.then_some(Goal::NoneMisplaced))
    }

    /// Reloads the configuration if its files have changed. A repeated error is logged once.
    pub(super) fn check_config(&mut self) {
        self.rebind();
        if self.cluster.settings().needs_reload() {
            let logged = self.cluster.settings().error();
            match self.reload() {
                Ok(()) => log::info!("configuration reloaded"),
                Err(why) if logged.as_ref() == Some(&why) => {}
                Err(why) => log::warn!("keeping the previous configuration: {why}"),
            }
        }
    }

    pub(super) fn reload(&mut self) -> Result<(), String> {
        self.reload_with(&self.cluster.modes().overrides())
    }

    fn reload_with(&mut self, overrides: &Overrides) -> Result<(), String> {
        let in_use = self.policy.has_processes(&self.clients);
        let config = self.cluster.settings_mut().read(overrides, in_use);
        let config = config.and_then(|config| self.reconfigure(&config).map(|()| config));
        self.cluster.settings_mut().commit(config)?;
        self.rebind();
        self.policy.invalidate();
        Ok(())
    }

    fn reconfigure(&mut self, config: &Config) -> Result<(), String> {
        let (registry, membership) = (self.poll.registry(), self.cluster.membership_mut());
        self.net.reconfigure(config, (registry, LISTENER), || {
            membership
                .reconfigure(config, Instant::now(), (registry, GOSSIP))
                .map_err(|error| net::cannot_listen_udp(config, &error))
        })?;
        self.sched.reconfigure(self.cluster.config(), config);
        self.queue.reconfigure(&config.paths);
        let (new, old) = (&config.security, &self.cluster.config().security);
        if (new.setting, new.offer) != (old.setting, old.offer) {
            self.queue.reconnect();
        }
        Ok(())
    }

    /// Listens on the node's current addresses, which change with its configuration and interfaces.
    pub(super) fn rebind(&mut self) {
        let addresses = net::local_addresses(self.cluster.config());
        let (registry, membership) = (self.poll.registry(), self.cluster.membership_mut());
        self.net.rebind(&addresses, (registry, LISTENER));
        membership.rebind(&addresses, (registry, GOSSIP));
        let is_node = |node| self.cluster.settings().lookup(node).is_some();
        if self.net.links().reconfigure(self.cluster.config(), is_node) {
            self.cluster.reachability_mut().reset();
        }
    }
}
