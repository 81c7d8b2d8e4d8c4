//! Contents of files that come when they are needed: large files that a process maps are not sent with it, but for what it has used. Its
//! guest's kernel has holes in their place; who touches one waits until a thread of the host has the contents from home, which maps the
//! same at the same addresses.
//!
//! ```text
//! host                            home
//! address:u64 length:u64  ─────▶
//!                         ◀─────  length:u64, so many bytes (fewer: the file ends; none: it is not to be read)
//! ```

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::image::format::areas;
use crate::image::format::areas::TASK_END;
use crate::image::format::ranges::{self, Range};
use crate::sys::backing;
use crate::sys::holes::Filler;
use crate::sys::mem::{self, ProcMem};
use crate::sys::missing::{Device, Event};
use crate::sys::pagemap::PAGE;
use crate::sys::poll::{self, Interest};
use crate::sys::process::{self, SIGKILL};
use crate::sys::watchdog::has_expired;
use crate::sys::writes::WriteWatch;

/// What is had at once: at least, and at most when one part is needed after the other.
const LEAST: u64 = 128 << 10;
const MOST: u64 = 2 << 20;
/// What comes sooner than that was too little: programs need parts here and there, and wait for each. What takes much longer was too much.
const QUICK: Duration = Duration::from_millis(1);
/// A connection that nobody needs is closed.
const IDLE: Duration = Duration::from_secs(5);
/// Finding unmapped files lists all VMAs, so it waits for this many unmappings or a pause this long.
const UNMAP_BATCH: u32 = 16;
const UNMAP_PAUSE: Duration = Duration::from_millis(50);
/// How long home is tried, whose mosd may be about to be restarted, for a process that waits, and for a move; and how soon again, at first
/// and at last.
const PATIENCE: Duration = Duration::from_secs(300);
const PATIENCE_TO_MOVE: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_millis(5);
const AGAIN_AT_LEAST: Duration = Duration::from_millis(200);

/// Where a part of a file is mapped whose contents may be missing.
#[derive(Clone, Debug)]
pub struct Part {
    pub start: u64,
    pub end: u64,
    /// In the file.
    pub offset: u64,
    /// As the guest has it.
    pub file: Arc<File>,
}

impl Part {
    fn between(&self, (start, end): Range) -> Part {
        Part {
            start,
            end,
            offset: self.offset + (start - self.start),
            file: Arc::clone(&self.file),
        }
    }

    /// Where the file has contents already.
    fn there(&self) -> io::Result<Vec<Range>> {
        let data = backing::data(
            &self.file,
            self.offset,
            self.offset + (self.end - self.start),
        )?;
        let here = |at: u64| at - self.offset + self.start;
        Ok(data
            .into_iter()
            .map(|(from, to)| (here(from), here(to)))
            .collect())
    }

    /// Where it has none, up to its end.
    fn holes(&self) -> io::Result<Vec<Range>> {
        let left = self.file.metadata()?.len().saturating_sub(self.offset);
        let end = self.end.min(self.start + left);
        Ok(ranges::minus(&[(self.start, end)], &self.there()?))
    }
}

/// The parts of a process whose contents may be missing, and by which these come.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    all: Arc<Mutex<Vec<Part>>>,
    /// Held while contents are on their way. `None`: the process has not run yet.
    home: Arc<Mutex<Option<Home>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Parts {
    /// What is mapped between two addresses.
    fn between(&self, start: u64, end: u64) -> Vec<Part> {
        let mut found = Vec::new();
        for part in lock(&self.all).iter() {
            let here = ranges::common(&[(start, end)], &[(part.start, part.end)]);
            found.extend(here.into_iter().map(|range| part.between(range)));
        }
        found
    }

    /// Another file has been mapped between two addresses.
    pub fn replaced(&self, start: u64, end: u64) {
        let mut all = lock(&self.all);
        for part in std::mem::take(&mut *all) {
            let left = ranges::minus(&[(part.start, part.end)], &[(start, end)]);
            all.extend(left.into_iter().map(|range| part.between(range)));
        }
    }

    /// What has come between two addresses, whether or not the process has seen it yet: who waits for a page while it is being moved
    /// needs it first where it arrives.
    ///
    /// # Errors
    ///
    /// Those of the file system.
    pub fn come(&self, start: u64, end: u64) -> io::Result<Vec<Range>> {
        drop(lock(&self.home));
        let mut found = Vec::new();
        for part in self.between(start, end) {
            found.extend(part.there()?);
        }
        Ok(ranges::sorted(found))
    }

    /// Has all that is missing between two addresses, for a receiver that needs it, and gives what is there now: less than all where the
    /// file ends. `None`: there is nothing whose contents may be missing.
    ///
    /// # Errors
    ///
    /// When home does not answer; those of the file system.
    pub fn complete(&self, start: u64, end: u64) -> io::Result<Option<Vec<Range>>> {
        let parts = self.between(start, end);
        if parts.is_empty() {
            return Ok(None);
        }
        for part in parts {
            for (from, to) in part.holes()? {
                let mut at = from;
                while at < to {
                    let next = part.between((at, to.min(at + MOST)));
                    match self.have(&next, PATIENCE_TO_MOVE)? {
                        // There is no more of it at home.
                        0 => break,
                        len => at += len,
                    }
                }
            }
        }
        self.come(start, end).map(Some)
    }

    /// Has all that is missing, unless that is more than `most` bytes; whether it is there now.
    ///
    /// # Errors
    ///
    /// When home does not answer; those of the file system.
    pub fn complete_all(&self, most: u64) -> io::Result<bool> {
        let mut missing = 0;
        for part in lock(&self.all).iter() {
            missing += ranges::total(&part.holes()?);
        }
        if missing > most {
            return Ok(false);
        }
        self.complete(0, TASK_END).map(|_| true)
    }

    /// Fills a part with what home has; gives how many bytes that are.
    fn have(&self, part: &Part, patience: Duration) -> io::Result<u64> {
        let begun = Instant::now();
        let mut pause = AGAIN;
        loop {
            if let Some(home) = lock(&self.home).as_mut() {
                match home.give(part) {
                    Err(error) if has_expired(begun, patience) => return Err(error),
                    Err(error) => log::debug!("cannot fetch a mapped file; retrying: {error}"),
                    given => return given,
                }
            }
            // Nobody who moves the process waits for that.
            std::thread::sleep(pause);
            pause = (pause * 2).min(AGAIN_AT_LEAST);
        }
    }

    /// Lets go of files that process `pid` maps no longer: they take memory.
    fn forget_unmapped(&self, pid: i32) {
        // Whoever adds one has mapped it before.
        let mut all = lock(&self.all);
        if all.is_empty() {
            return;
        }
        let Ok(areas) = areas::areas(pid) else { return };
        let mapped: Vec<u64> = areas
            .iter()
            .filter_map(|area| Some(area.file.as_ref()?.inode))
            .collect();
        all.retain(|part| {
            let inode = part.file.metadata().map(|facts| facts.ino());
            inode.is_ok_and(|inode| mapped.contains(&inode))
        });
    }
}

/// Gives a connection on which home serves ([`serve`]).
pub type Connect = Box<dyn FnMut() -> io::Result<TcpStream> + Send>;

/// By which contents come.
struct Home {
    connect: Connect,
    conn: Option<TcpStream>,
    filler: Filler,
}

impl std::fmt::Debug for Home {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Home")
            .field("conn", &self.conn)
            .finish_non_exhaustive()
    }
}

impl Home {
    /// Fills a part; gives how many bytes there were for it.
    fn give(&mut self, part: &Part) -> io::Result<u64> {
        let bytes = self.ask(part.start, part.end - part.start)?;
        self.filler.fill(&part.file, part.offset, &bytes)?;
        Ok(bytes.len() as u64)
    }

    /// What is mapped there at an address.
    fn ask(&mut self, addr: u64, len: u64) -> io::Result<Vec<u8>> {
        let mut conn = match self.conn.take() {
            Some(conn) => conn,
            None => (self.connect)()?,
        };
        conn.write_all(&words([addr, len]))?;
        let mut count = [0; 8];
        conn.read_exact(&mut count)?;
        let count = u64::from_le_bytes(count);
        if count > len || !count.is_multiple_of(PAGE) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut bytes = vec![0; count as usize];
        conn.read_exact(&mut bytes)?;
        self.conn = Some(conn);
        Ok(bytes)
    }
}

/// What holds a process back that touches what is missing.
#[derive(Debug)]
pub struct Missing {
    watch: Arc<WriteWatch>,
    filler: Option<Filler>,
    parts: Parts,
    /// Its end is the thread's.
    control: Option<UnixStream>,
}

impl Missing {
    /// Of the process that has made the descriptor of this watch, `with_events`, by the `device`.
    ///
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn new(watch: WriteWatch, device: &Device) -> io::Result<Missing> {
        Ok(Missing {
            watch: Arc::new(watch),
            filler: Some(Filler::new(device)?),
            parts: Parts::default(),
            control: None,
        })
    }

    /// From now on the holes of this part are missing contents. It must be mapped, and the process stopped.
    ///
    /// # Errors
    ///
    /// Those of the kernel.
    pub fn add(&self, part: Part) -> io::Result<()> {
        self.watch.add_holes(part.start, part.end)?;
        lock(&self.parts.all).push(part);
        Ok(())
    }

    /// All of them.
    pub fn parts(&self) -> Parts {
        self.parts.clone()
    }

    /// Serves process `pid`, which is about to run. When home does not answer any more, that process is killed, and this one ends.
    ///
    /// # Errors
    ///
    /// When there can be no thread.
    pub fn start(&mut self, pid: i32, connect: Connect) -> io::Result<()> {
        let (control, theirs) = UnixStream::pair()?;
        let home = self.filler.take().map(|filler| Home {
            connect,
            conn: None,
            filler,
        });
        *lock(&self.parts.home) = home;
        let mut server = Server {
            pid,
            watch: Arc::clone(&self.watch),
            parts: self.parts.clone(),
            next: 0,
            step: LEAST,
            least: LEAST,
        };
        let thread = std::thread::Builder::new().name("fetch".to_owned());
        thread.spawn(move || {
            if let Err(error) = server.run(&theirs) {
                let killed = process::kill(pid, SIGKILL);
                log::error!("guest lost: cannot read its mapped files: {error} ({killed:?})");
                std::process::exit(1);
            }
        })?;
        self.control = Some(control);
        Ok(())
    }
}

struct Server {
    pid: i32,
    watch: Arc<WriteWatch>,
    parts: Parts,
    /// Where what was had last ends, and how much it was.
    next: u64,
    step: u64,
    /// What is had where nothing was before.
    least: u64,
}

impl Server {
    fn run(&mut self, control: &UnixStream) -> io::Result<()> {
        let fds = [self.watch.as_raw_fd(), control.as_raw_fd()].map(|fd| (fd, Interest::Read));
        let (mut idle, mut unmapped) = (None, 0);
        loop {
            let pause = (unmapped > 0).then_some(UNMAP_PAUSE);
            let ready = poll::wait(&fds, pause.or(idle))?;
            if ready[1] {
                return Ok(());
            }
            if unmapped >= UNMAP_BATCH || unmapped > 0 && !ready[0] {
                self.parts.forget_unmapped(self.pid);
                unmapped = 0;
                continue;
            }
            if !ready[0] {
                if let Some(home) = lock(&self.parts.home).as_mut() {
                    home.conn = None;
                }
                idle = None;
                continue;
            }
            idle = Some(IDLE);
            while let Some(event) = self.watch.event()? {
                match event {
                    Event::Fault(page) => self.fetch(page)?,
                    Event::Gone { .. } => unmapped += 1,
                }
            }
        }
    }

    /// Has the contents of a page, and of what lies behind it.
    fn fetch(&mut self, page: u64) -> io::Result<()> {
        self.step = match page == self.next {
            true => (self.step * 2).min(MOST),
            false => self.least,
        };
        let parts = self.parts.between(page, page + self.step);
        let mut holes = Vec::new();
        // Where there is none, it has been unmapped, or somebody was faster.
        if let Some(part) = parts.iter().find(|part| part.start == page) {
            holes = part.holes()?;
            holes.retain(|(start, _)| *start == page);
            if let Some(hole) = holes.first() {
                let begun = Instant::now();
                if self.parts.have(&part.between(*hole), PATIENCE)? == 0 {
                    self.watch.poison(page)?;
                }
                self.learn(hole.1 - hole.0, begun.elapsed());
            }
        }
        let end = holes.first().map_or(page + PAGE, |(_, end)| *end);
        self.next = end;
        self.watch.wake(page, end - page);
        Ok(())
    }

    /// So much has taken so long.
    fn learn(&mut self, len: u64, time: Duration) {
        if time < QUICK && len >= self.least {
            self.least = (self.least * 2).min(MOST);
        } else if time > 4 * QUICK {
            self.least = (self.least / 2).max(LEAST);
        }
    }
}

fn words(words: [u64; 2]) -> Vec<u8> {
    words.into_iter().flat_map(u64::to_le_bytes).collect()
}

/// Gives what process `pid`, which is away, has at the addresses that are asked for, until the connection ends.
///
/// # Errors
///
/// Those of the connection; `InvalidData` when more is asked for than there can be.
pub fn serve(pid: i32, mut conn: &TcpStream) -> io::Result<u64> {
    let mut served = 0;
    loop {
        let mut asked = [0; 16];
        match conn.read_exact(&mut asked) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(served),
            read => read?,
        }
        let (addr, len) = (mem::word64(&asked, 0), mem::word64(&asked, 8));
        if len > MOST || addr > TASK_END {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let bytes = read(pid, addr, len as usize)?;
        conn.write_all(&(bytes.len() as u64).to_le_bytes())?;
        conn.write_all(&bytes)?;
        served += bytes.len() as u64;
    }
}

/// As much as can be read, whatever the program itself may read.
fn read(pid: i32, addr: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    if mem::read_exact(pid, addr, &mut bytes).is_ok() {
        return Ok(bytes);
    }
    let memory = ProcMem::open(pid)?;
    let mut done = 0;
    for (at, page) in (addr..)
        .step_by(PAGE as usize)
        .zip(bytes.chunks_mut(PAGE as usize))
    {
        if memory.read_exact(at, page).is_err() {
            break;
        }
        done += page.len();
    }
    bytes.truncate(done);
    Ok(bytes)
}
