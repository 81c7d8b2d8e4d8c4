//! The servers of all exports, and the rules that apply across them.

use super::{Server, modifies};
use crate::mrc::protocol::{Reply, Request};

pub struct Servers(Vec<Server>);

impl Servers {
    pub fn new(servers: Vec<Server>) -> Servers {
        Servers(servers)
    }

    /// Returns `None` if there is no such export.
    pub fn serve(&mut self, export: usize, request: Request) -> Option<Reply> {
        let has_lost_data = self.has_lost_data();
        let server = self.0.get_mut(export)?;
        let modifies = modifies(&request);
        if has_lost_data && modifies && !is_safe_after_loss(server, &request) {
            return Some(Reply::Failed(libc::EROFS));
        }
        let reply = server.serve(request);
        // The job cannot tell that hard links in two exports are one file, and might copy it onto
        // itself. Truncation is a later request.
        if let Reply::Opened(opened) = &reply
            && modifies
        {
            let id = server.files.identity(opened.handle)?;
            if self.0.iter().filter(|it| it.files.is_open(id)).count() > 1 {
                self.0[export].serve(Request::Close(opened.handle));
                return Some(Reply::Failed(libc::EBUSY));
            }
        }
        Some(reply)
    }

    /// Why the job's results cannot be trusted, whatever its exit status.
    pub fn failure(&self) -> Option<&str> {
        self.0.iter().find_map(|server| server.files.failure())
    }

    /// Whether a write has failed that the job takes to have succeeded. The job might go on to
    /// replace or remove the only good copy, so all exports are then read-only.
    pub fn has_lost_data(&self) -> bool {
        self.0.iter().any(|server| server.files.has_lost_data())
    }
}

fn is_safe_after_loss(server: &mut Server, request: &Request) -> bool {
    match request {
        // Refusing these would lose more data.
        Request::Write { .. } | Request::Patch(..) => true,
        Request::Unlink(entry) => (server.child(entry.clone()))
            .and_then(|child| child.open(libc::O_PATH, 0))
            .is_ok_and(|file| server.files.is_incomplete(&file)),
        _ => false,
    }
}
