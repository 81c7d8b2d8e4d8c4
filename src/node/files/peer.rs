//! Sends a user's cached files to another node, including those that are still arriving here.

use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::cache::content::{self, CHUNK, Content};
use crate::cache::protocol::PeerRequest;
use crate::cache::service::MAX_REQUEST;
use crate::cache::stream::{self, Header, Squeeze};
use crate::cache::{KEEPALIVE, STALL_TIMEOUT};
use crate::config::links;
use crate::node::files::cache::Shared;
use crate::sys::socket;
use crate::wire::frame::{read_frame, write_frame};

/// A file in memory cannot be polled for growth.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub(super) fn serve(shared: &Shared, uid: u32, mut conn: TcpStream) -> io::Result<()> {
    conn.set_read_timeout(Some(STALL_TIMEOUT))?;
    conn.set_write_timeout(Some(STALL_TIMEOUT))?;
    socket::keep_little(&conn)?;
    let wanted: PeerRequest = read_frame(&mut conn, MAX_REQUEST)?;
    let is_remote = !links::peer_node(&conn)?.is_loopback();
    let squeeze = is_remote.then(|| Squeeze::default().using(wanted.compressor()));
    let mut peer = Peer {
        shared,
        uid,
        conn,
        squeeze,
    };
    wanted.0.iter().try_for_each(|it| peer.send(it))
}

struct Peer<'a> {
    shared: &'a Shared,
    uid: u32,
    conn: TcpStream,
    squeeze: Option<Squeeze>,
}

impl Peer<'_> {
    fn send(&mut self, content: &Content) -> io::Result<()> {
        let (mut file, mut buffer) = (None, vec![0; CHUNK]);
        for (offset, len) in content::chunks(content.len) {
            let (chunk, mut last_sent) = (&mut buffer[..len], Instant::now());
            let mut read = |file: &Option<Arc<File>>| {
                file.as_ref()
                    .is_some_and(|it| it.read_exact_at(chunk, offset).is_ok())
            };
            while !read(&file) {
                let download = self.download(content);
                let may_grow = download.is_some();
                file = download.or_else(|| self.shared.find(self.uid, content.digest));
                if read(&file) {
                    break;
                } else if !may_grow {
                    return write_frame(&mut self.conn, &Header::Unavailable);
                } else if last_sent.elapsed() >= KEEPALIVE {
                    last_sent = Instant::now();
                    write_frame(&mut self.conn, &Header::Wait)?;
                }
                std::thread::sleep(RETRY_INTERVAL);
            }
            stream::send(&mut self.conn, chunk, self.squeeze.as_mut())?;
        }
        Ok(())
    }

    fn download(&self, content: &Content) -> Option<Arc<File>> {
        let (state, name) = (self.shared.state(), (self.uid, content.file.clone()));
        let download = state.claims.download(name, Instant::now())?;
        (download.digest == content.digest).then(|| Arc::clone(&download.file))
    }
}
