//! The status report for tools and other nodes. Requests are answered after the next scan.

use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::time::Instant;

use mio::net::TcpStream;

use super::{Origin, Policy, admission};
use crate::node::clients::{Client, ClientId, Message, Role};
use crate::node::cluster::Context;
use crate::sys::process::realtime_ns;
use crate::sys::procfs;
use crate::wire::control::FromMosd;
use crate::wire::events::BatchCounts;
use crate::wire::frame;
use crate::wire::release::Release;
use crate::wire::report::Report;

/// Beyond this many pending requests, tools get an error and nodes are disconnected.
const MAX_PENDING: usize = 256;

pub enum ReportRequest {
    Tool(ClientId),
    Node(TcpStream, Ipv4Addr, Release),
}

impl Policy {
    pub fn request_report(&mut self, request: ReportRequest) -> Option<Message> {
        if self.report_requests.len() < MAX_PENDING {
            self.report_requests.push(request);
            self.wake();
        } else if let ReportRequest::Tool(client) = request {
            let why = "too many concurrent requests; try again";
            return Some(Message::error(client, why));
        }
        None
    }

    pub fn take_report_requests(&mut self) -> Vec<ReportRequest> {
        std::mem::take(&mut self.report_requests)
    }

    fn report(&self, cx: Context, requester: Ipv4Addr, speed: u32) -> Report {
        let modes = cx.cluster.modes();
        let config = cx.cluster.config();
        let now = Instant::now();
        let load = cx.cluster.membership().report(config.address, now);
        let load = load.map(|known| known.info).unwrap_or_default();
        let pages = |megabytes: u32| u64::from(megabytes) << 8;
        let bytes = |megabytes: u32| u64::from(megabytes) << 20;
        let scan = &self.scan;
        let is_local = requester == config.address;
        let origin = Origin::of(config, requester);
        let guests = self.guests(cx);
        let lowest = guests.iter().map(|(_, it)| it.priority()).max();
        let foreign = guests.iter().filter(|(_, it)| *it != Origin::Own).count();
        let availability = self.evaluate(cx, |rules, occupancy| {
            admission::availability(rules, occupancy, &self.recent, now)
        });
        Report {
            off: modes.off,
            stay: modes.stay,
            lstay: modes.lstay,
            block: modes.block,
            isolated: modes.isolated,
            refuses: self.refusal(cx, requester).filter(|_| !is_local),
            prefers: lowest.is_some_and(|lowest| lowest > origin.priority()),
            load: load.load,
            availability,
            speed,
            cpus: load.cpus.into(),
            frozen: scan.frozen,
            memory_free: pages(load.mem_free),
            memory_total: pages(load.mem_total),
            swap_free: bytes(load.swap_free),
            swap_total: bytes(load.swap_total),
            privileged: self.pages_below(cx, origin.priority()),
            local: scan.local,
            away: scan.away,
            guests: guests.len() as u32,
            foreign: foreign as u32,
            max_guests: config.max_guests.now,
            complaint: cx.cluster.settings().error(),
            version: env!("CARGO_PKG_VERSION").into(),
            clock_ns: realtime_ns(),
            map: if modes.has_job() {
                0
            } else {
                config.map.digest()
            },
            cut_off: cx.cluster.reachability().connect_error(requester).cloned(),
            numbers: config.view.digest(&config.map),
        }
    }

    /// The resident pages of the guests that rank below `priority`.
    fn pages_below(&self, cx: Context, priority: u16) -> u64 {
        let lower = |host: &ClientId| match cx.clients.get(*host).map(Client::role) {
            Some(Role::Host { home }) => {
                Origin::of(cx.cluster.config(), home).priority() > priority
            }
            _ => false,
        };
        let guests = self.scan.guests.iter();
        guests
            .filter(|(host, _)| lower(host))
            .map(|(_, pid)| procfs::resident_pages(pid.0).unwrap_or(0))
            .sum()
    }
}

impl ReportRequest {
    /// Returns the reply to a tool, or writes the reply to a node.
    pub fn answer(
        self,
        policy: &Policy,
        cx: Context,
        speed: u32,
        batch: BatchCounts,
    ) -> Option<Message> {
        match self {
            Self::Tool(client) => {
                let report = policy.report(cx, cx.cluster.address(), speed);
                Some(Message::new(client, FromMosd::Report(Box::new(report))))
            }
            Self::Node(mut stream, from, release) => {
                let from = cx.cluster.map_address(from);
                // An idle connection has buffer space for two small frames.
                let mut report = frame::to_frame_for(release, &policy.report(cx, from, speed));
                report.extend(frame::to_frame(&batch));
                if let Err(error) = stream.write_all(&report) {
                    log::debug!("cannot send the status report to {from}: {error}");
                }
                None
            }
        }
    }
}

/// Reads the answer to `Opening::Ask`.
///
/// # Errors
///
/// When the other side does not answer.
pub fn read_report(stream: &mut impl io::Read) -> io::Result<Report> {
    frame::read_frame(stream, frame::LIMIT_BEFORE_AUTH)
}
