//! Memory that arrives after the guest has resumed.

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::sync::Arc;

use crate::config::{self, Named, Paths};
use crate::guest::host::Syscall;
use crate::guest::mm::Memory;
use crate::guest::task::{Action, Task};
use crate::image::HomeId;
use crate::image::format::ranges;
use crate::image::transfer::pull::{Again, Window};
use crate::migrate::{fault, limit_silence};
use crate::sys::poll::Source;
use crate::sys::{outage, watchdog};
use crate::wire::client::Client;
use crate::wire::frame::write_frame;
use crate::wire::node::Opening;

pub struct PostCopy {
    transfer: Window,
    /// Keeps a connection that cannot be reopened alive during an outage.
    _kept: Option<Arc<TcpStream>>,
    /// Syscalls that need all memory.
    postponed: Vec<Syscall>,
}

impl Memory {
    /// Call before the handover, after which the process depends on `conn` unless `sender` is home.
    pub(crate) fn expect_post_copy(
        conn: &TcpStream,
        sender: IpAddr,
        home: Ipv4Addr,
    ) -> io::Result<()> {
        match is_node(sender, home) {
            true => Ok(()),
            false => outage::set_timeout(conn, config::outage::timeout()),
        }
    }

    /// Starts demand paging, and post-copy on the migration's connection to `sender`.
    pub fn start_paging(&mut self, task: &Task, conn: TcpStream, sender: IpAddr) -> io::Result<()> {
        let home = task.home();
        if let Some(pager) = &mut self.paging.files {
            let mut connect = connector(home);
            pager.start(task.pid().0, Box::new(move || connect(&[])))?;
        }
        let missing = std::mem::take(&mut self.paging.missing);
        let Some(puller) = self
            .paging
            .post_copy
            .as_mut()
            .filter(|_| !missing.is_empty())
        else {
            return Ok(());
        };
        fault::point("target.late")?;
        let (pid, bytes) = (home.pid, ranges::total(&missing));
        log::info!("process {pid} resumed with {bytes} bytes of memory left to transfer");
        // Only home keeps what it has sent, so only it can resume a broken transfer.
        let reconnect = is_node(sender, home.node).then(|| connector(home));
        let keep = || watchdog::keep(&conn, config::outage::timeout());
        self.post_copy = Some(PostCopy {
            _kept: reconnect.is_none().then(keep).and_then(Result::ok),
            transfer: puller.open(conn, reconnect)?,
            postponed: Vec::new(),
        });
        task.control()
            .report_unmovable(Some("its memory is still being transferred".to_owned()));
        Ok(())
    }

    pub fn is_in_post_copy(&self) -> bool {
        self.post_copy.is_some()
    }

    /// Becomes readable when all memory has arrived.
    pub fn post_copy_source(&self) -> Option<Source> {
        self.post_copy.as_ref().map(|copy| copy.transfer.source())
    }

    /// Postpones a syscall until all memory has arrived, if any is missing.
    pub fn postpone(&mut self, call: &Syscall) -> Option<Action> {
        self.post_copy.as_mut()?.postponed.push(*call);
        Some(Action::Pending)
    }

    pub fn finish_post_copy(&mut self, task: &Task) -> io::Result<()> {
        let postponed = self.post_copy.take().map(|copy| copy.postponed);
        fault::point("target.filled")?;
        task.control().report_unmovable(None);
        task.inbox().requeue(postponed.unwrap_or_default());
        Ok(())
    }

    /// Blocks until all memory has arrived. The threads are stopped, so no syscall is postponed.
    pub fn wait_for_post_copy(&mut self) {
        if let Some(copy) = self.post_copy.take() {
            copy.transfer.wait();
        }
    }
}

/// Opens a connection on which home sends the given ranges, and pages on request.
fn connector(home: &HomeId) -> Again {
    let HomeId {
        node, tree, pid, ..
    } = *home;
    Box::new(move |ranges| {
        let mut conn = Client::connect(&Paths::from_env())?.connect_node(node)?;
        limit_silence(&conn)?;
        write_frame(&mut conn, &Opening::Follow { tree, pid })?;
        write_frame(&mut conn, &ranges)?;
        // The job's cgroup may be frozen for any length of time.
        conn.set_read_timeout(None)?;
        Ok(conn)
    })
}

fn is_node(peer: IpAddr, node: Ipv4Addr) -> bool {
    let resolve = |address| {
        Client::node(&Paths::from_env(), Named::Address(address)).map(|node| node.address)
    };
    match peer {
        IpAddr::V4(peer) if peer != node => {
            resolve(peer).is_some_and(|address| Some(address) == resolve(node))
        }
        _ => peer == node,
    }
}
