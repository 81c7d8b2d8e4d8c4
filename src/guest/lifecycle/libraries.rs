//! Gets the mapped files of an arriving process through the node's cache (`migrate::libraries`).

use std::cell::LazyCell;
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Mutex;

use crate::cache::local::LocalFiles;
use crate::cache::receiver;
use crate::guest::control::Control;
use crate::guest::host::lock;
use crate::image::FileArea;
use crate::image::transfer::cached_files::{self, Candidate, Has};
use crate::image::transfer::layout;
use crate::migrate::deputy::Meanwhile;
use crate::migrate::fault;
use crate::migrate::libraries::ToSource;
use crate::sys::backing::Backing;
use crate::sys::load;

pub(super) struct Libraries<'a> {
    pub control: &'a Mutex<Control>,
    pub home: Ipv4Addr,
    /// Large files can be paged in on demand instead.
    pub can_page: bool,
    /// Other workers of the same pool are on this node.
    pub has_siblings: bool,
}

impl Libraries<'_> {
    /// Answers `Stage::Files`, and returns the files that this node has afterwards.
    pub fn obtain(
        &self,
        conn: &mut TcpStream,
        files: Vec<Candidate>,
    ) -> io::Result<Vec<(FileArea, Backing)>> {
        cached_files::check_candidates(&files, self.home)?;
        let mut copies = Vec::new();
        let memory = load::memory().map_or(u64::MAX, |it| u64::from(it.total) << 20);
        ToSource::Cached(self.look_up(files, &mut copies), memory).send(conn)?;
        fault::point("libraries.receive")?;
        let poll: receiver::Poll = &|fds, timeout| self.control.wait(fds, timeout);
        let received = receiver::receive(conn, self.home, &mut None, poll)?;
        copies.extend(received.into_iter().map(|(it, copy)| (it.area, copy)));
        Ok(copies)
    }

    /// A missing file is wanted if the migration would carry all of it anyway, or others need it too.
    fn look_up(&self, files: Vec<Candidate>, copies: &mut Vec<(FileArea, Backing)>) -> Vec<Has> {
        let total = files.iter().map(|it| it.end).fold(0, u64::saturating_add);
        let (mut budget, local) = (cached_files::BROUGHT, LazyCell::new(LocalFiles::new));
        Vec::from_iter(files.into_iter().map(|Candidate { area, file, end }| {
            let found = lock(self.control).await_contents(&file);
            if let Some(Ok(copy)) = found.map(Backing::of)
                && copy.reaches(end)
            {
                copies.push((area, copy));
                Has::Yes
            } else if !self.can_page || !layout::may_be_fetched(end, total - end) {
                Has::Wants
            } else if !self.has_siblings && !lock(self.control).is_popular(&file) {
                Has::No
            } else if local.open(&area.path, file.size).is_some() {
                Has::Wants
            } else if end <= budget {
                budget -= end;
                Has::Wants
            } else {
                Has::No
            }
        }))
    }
}
