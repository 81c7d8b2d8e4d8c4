//! Serves monitors (`mosmon --web`): records the migrations that wardens report, and sends them
//! with a listing of this node's processes.
//!
//! Requests that arrive during a listing share it. A restart of mosd resets the counters.

use std::collections::{HashSet, VecDeque};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use mio::net::TcpStream;

use crate::node::cluster::Cluster;
use crate::node::requests::Listing;
use crate::sys::{procfs, socket, unix};
use crate::wire::batch_table::note_outage;
use crate::wire::control::{Outcome, Place, ProcInfo};
use crate::wire::events::Summary;
use crate::wire::frame;
use crate::wire::monitor::{Activity, Migration, Process, Recent, Totals};

const MAX_RECENT: usize = 100;
const MAX_PROCESSES: usize = 5000;
/// Characters kept of each text from a warden.
const MAX_TEXT: usize = 300;
const MAX_CONNECTIONS: usize = 32;
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Few replies exceed the socket buffer, so a timer sends the rest.
const SEND_INTERVAL: Duration = Duration::from_millis(20);

struct Reply {
    stream: TcpStream,
    frame: Rc<[u8]>,
    sent: usize,
    deadline: Instant,
}

impl Reply {
    /// Returns whether to call this again.
    fn send(&mut self) -> bool {
        if self.sent == self.frame.len() {
            // Closing before the peer does could discard the end of the reply (`sys::ktls`).
            return !socket::has_data(&self.stream);
        }
        match self.stream.write(&self.frame[self.sent..]) {
            Ok(count) => {
                self.sent += count;
                true
            }
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        }
    }
}

pub struct Monitor {
    instance: u64,
    totals: Totals,
    /// With the time and the uid.
    recent: VecDeque<(Instant, u32, Migration)>,
    waiting: Vec<TcpStream>,
    replies: Vec<Reply>,
}

impl Monitor {
    pub fn new() -> Monitor {
        Monitor {
            instance: unix::random_u64(),
            totals: Totals::default(),
            recent: VecDeque::new(),
            waiting: Vec::new(),
            replies: Vec::new(),
        }
    }

    pub fn record(&mut self, uid: u32, mut migration: Migration) {
        self.totals.add(&migration.outcome);
        migration.command = truncated(&migration.command);
        if let Outcome::Stayed(refusal) = &mut migration.outcome {
            refusal.why = truncated(&refusal.why);
        }
        if self.recent.len() == MAX_RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back((Instant::now(), uid, migration));
    }

    /// Returns whether the caller must start a listing for [`Monitor::on_listing`].
    /// Connections from other clusters are closed.
    pub fn on_request(&mut self, cluster: &Cluster, from: Ipv4Addr, stream: TcpStream) -> bool {
        let connections = self.waiting.len() + self.replies.len();
        if cluster.cluster_of(from) != 0 || connections >= MAX_CONNECTIONS {
            return false;
        }
        self.waiting.push(stream);
        self.waiting.len() == 1
    }

    pub fn on_listing(&mut self, cluster: &Cluster, listing: &Listing, mut summary: Summary) {
        // The queue requests listings too.
        if self.waiting.is_empty() {
            return;
        }
        // A `-M` job on this node is in the listing already.
        let listed = HashSet::<i32>::from_iter(listing.processes().map(|(_, info)| info.pid));
        let repeated = summary
            .batch_jobs
            .extract_if(.., |job| listed.contains(&job.info.pid));
        summary.batch.started -= repeated.count() as u32;
        for job in &mut summary.batch_jobs {
            note_outage(&mut job.info, |node| cluster.is_alive(node));
            if let Place::Away(node) = &mut job.info.place {
                *node = cluster.primary_address(*node);
            }
        }
        let activity = frame::to_frame(&self.activity(cluster, listing));
        let frame: Rc<[u8]> = [activity, frame::to_frame(&summary)].concat().into();
        self.replies
            .extend(self.waiting.drain(..).map(|stream| Reply {
                stream,
                frame: Rc::clone(&frame),
                sent: 0,
                deadline: Instant::now() + SEND_TIMEOUT,
            }));
    }

    pub fn flush(&mut self, now: Instant) {
        self.replies
            .retain_mut(|reply| reply.send() && now < reply.deadline);
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        (!self.replies.is_empty()).then(|| now + SEND_INTERVAL)
    }

    fn activity(&self, cluster: &Cluster, listing: &Listing) -> Activity {
        let all = || listing.processes().map(|(_, info)| info);
        let is_remote = |place| matches!(place, Place::Away(node) if node != cluster.address());
        let mut listed: Vec<ProcInfo> = all().take(MAX_PROCESSES).cloned().collect();
        cluster.explain_isolation(&mut listed);
        let recent = self.recent.iter().map(|(at, uid, migration)| Recent {
            age_ms: at.elapsed().as_millis() as u64,
            uid: *uid,
            migration: migration.clone(),
        });
        Activity {
            instance: self.instance,
            stay: !cluster.modes().may_migrate().0,
            count: all().count() as u32,
            remote: all().filter(|info| is_remote(info.place)).count() as u32,
            processes: listed
                .into_iter()
                .map(|info| describe(cluster, info))
                .collect(),
            totals: self.totals.clone(),
            recent: recent.collect(),
        }
    }
}

fn describe(cluster: &Cluster, mut info: ProcInfo) -> Process {
    if let Place::Away(node) = &mut info.place {
        *node = cluster.primary_address(*node);
    }
    info.stays = info.stays.as_deref().map(truncated);
    if let Some(returns) = &mut info.returns {
        returns.why = truncated(&returns.why);
    }
    // Usage history and checkpoint errors concern only the process's user.
    (info.expected, info.unsaved) = (None, None);
    // A warden in another user namespace reports the uid that is valid there.
    info.uid = procfs::status(info.pid).map_or(info.uid, |status| status.uid);
    let command = procfs::comm(info.pid).unwrap_or_default();
    Process { info, command }
}

fn truncated(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Shutdown;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn the_peer_closes_first() {
        let (ours, peer) = UnixStream::pair().unwrap();
        let mut reply = Reply {
            stream: TcpStream::from_std(OwnedFd::from(ours).into()),
            frame: Rc::new([1]),
            sent: 0,
            deadline: Instant::now(),
        };
        assert!(reply.send() && reply.send() && socket::has_data(&peer));
        peer.shutdown(Shutdown::Both).unwrap();
        assert!(!reply.send());
    }
}
