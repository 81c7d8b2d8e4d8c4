//! Gets the programs and libraries of an arriving process into the node's cache
//! (`migrate::libraries`). Hosts that miss the same file share one transfer and one copy.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::guest::control::Control;
use crate::guest::host::lock;
use crate::guest::mm::FetchLock;
use crate::image::shelved::{self, Candidate, Has};
use crate::image::{FileArea, file_stream, layout};
use crate::migrate::deputy::Meanwhile;
use crate::migrate::fault;
use crate::migrate::libraries::ToSource;
use crate::sys::backing::Backing;
use crate::sys::{process, room};
use crate::wire::frame::write_frame;

/// The dynamic loader maps a library's bss from the file at first, so a copy must reach that far.
const BSS_MARGIN: u64 = 1 << 20;
const MAX_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const KEEPALIVE: Duration = Duration::from_secs(1);
/// A host whose source is silent gives up by itself, so only a stopped one holds a lock this long.
const MAX_WAIT: Duration = Duration::from_secs(600);

pub(super) struct Libraries<'a> {
    pub control: &'a Mutex<Control>,
    pub home: Ipv4Addr,
    /// Large files can be paged in on demand instead.
    pub can_page: bool,
    /// Other workers of the same pool are on this node.
    pub has_siblings: bool,
}

struct Library {
    file: Candidate,
    copy: Option<Backing>,
    is_wanted: bool,
}

impl Library {
    /// Debugging sections follow the mapped part, and are left out.
    fn len(&self) -> u64 {
        self.file
            .end
            .saturating_add(BSS_MARGIN)
            .min(self.file.file.size)
    }
}

impl Libraries<'_> {
    /// Answers `Stage::Files`, and returns the files that this node has afterwards.
    pub fn obtain(
        &self,
        conn: &mut TcpStream,
        files: Vec<Candidate>,
    ) -> io::Result<Vec<(FileArea, Backing)>> {
        shelved::check_candidates(&files, self.home)?;
        let mut all = self.choose(files);
        let began = Instant::now();
        let mut keepalive_at = began + KEEPALIVE;
        while all.iter().any(|it| it.is_wanted) {
            if !self.fetch_unlocked(conn, &mut all, began.elapsed() > MAX_WAIT)? {
                self.control
                    .wait(&[], Some(began.elapsed().min(MAX_RETRY_INTERVAL)))?;
            }
            if Instant::now() >= keepalive_at {
                ToSource::Wait.send(conn)?;
                keepalive_at = Instant::now() + KEEPALIVE;
            }
        }
        let answer = |it: &Library| it.copy.as_ref().map_or(Has::No, |_| Has::Yes);
        write_frame(conn, &Vec::from_iter(all.iter().map(answer)))?;
        Ok(Vec::from_iter(
            all.into_iter()
                .filter_map(|it| Some((it.file.area, it.copy?))),
        ))
    }

    /// A missing file is wanted if the migration would carry all of it anyway, or others need it too.
    fn choose(&self, files: Vec<Candidate>) -> Vec<Library> {
        let total = files.iter().map(|it| it.end).fold(0, u64::saturating_add);
        let mut budget = shelved::BROUGHT;
        Vec::from_iter(files.into_iter().map(|file| {
            let copy = self.find(&file);
            let mut is_wanted = copy.is_none();
            if is_wanted && self.can_page && layout::may_be_fetched(file.end, total - file.end) {
                let is_shared = self.has_siblings || lock(self.control).is_popular(&file.file);
                is_wanted = is_shared && file.end <= budget;
                budget -= if is_wanted { file.end } else { 0 };
            }
            Library {
                file,
                copy,
                is_wanted,
            }
        }))
    }

    fn find(&self, file: &Candidate) -> Option<Backing> {
        let contents = lock(self.control).await_contents(&file.file)?;
        Backing::of(contents)
            .ok()
            .filter(|copy| copy.reaches(file.end))
    }

    /// Gets the wanted files that no other host is receiving. Returns whether there were any.
    fn fetch_unlocked(
        &self,
        conn: &mut TcpStream,
        all: &mut [Library],
        ignores_locks: bool,
    ) -> io::Result<bool> {
        let locks = FetchLock::open(self.control, self.home).filter(|_| !ignores_locks);
        let (mut missing, mut has_progressed) = (Vec::new(), false);
        for (index, it) in all.iter_mut().enumerate().filter(|(_, it)| it.is_wanted) {
            if locks
                .as_ref()
                .is_none_or(|locks| locks.try_for_arrival(&it.file.file))
            {
                (it.copy, it.is_wanted, has_progressed) = (self.find(&it.file), false, true);
                missing.extend(it.copy.is_none().then(|| (index as u32, it.len())));
            }
        }
        // If they do not fit, the source finds that too, and says so.
        let total = missing.iter().map(|it| it.1).fold(0, u64::saturating_add);
        if missing.is_empty() || room::left(process::pid()).is_ok_and(|free| free < total) {
            return Ok(has_progressed);
        }
        ToSource::Send(missing.clone()).send(conn)?;
        fault::point("libraries.receive")?;
        for (index, len) in missing {
            let it = &mut all[index as usize];
            it.copy = file_stream::receive(conn, len)?;
            if let Some(copy) = &it.copy {
                lock(self.control).keep(&it.file.file, copy.as_raw_fd());
                // After this reply, the next holder of the lock finds the file.
                self.find(&it.file);
            }
        }
        Ok(true)
    }
}
