//! The target's part of memory that comes late: a thread that fills it while the process runs.
//!
//! It takes the events of the areas concerned from the time on that these are watched, as the process waits for that with each change of
//! such mappings. What is to come it knows before anybody can touch it: others than the process may at any time (`/proc/PID/cmdline`). While
//! a [`Window`] is open, contents come on its connection ([`push`](super::push)), and what a thread waits for is asked for; what the process
//! drops or unmaps meanwhile is not filled in any more, and nothing may be moved before the window is closed. Other pages of the areas
//! concerned are zeros, also when the window is closed. Before it is open, only who builds the process drops anything, in whose place
//! contents are to come. When the connection ends too early, there may be another one.

mod fill;

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::image::format::error::ImageError;
use crate::image::format::error::InvalidImage;
use crate::image::format::pages;
use crate::image::format::ranges::{self, Range};
use crate::image::transfer::missing_pages::Late;
use crate::image::transfer::pull::fill::{Contents, fill_one, forget};
use crate::image::transfer::push::{DONE, TAKEN};
use crate::sys::missing::{Event, Filled};
use crate::sys::pagemap::PAGE;
use crate::sys::poll::{self, Interest, Source};
use crate::sys::process::{self, SIGKILL};
use crate::sys::timeout::scaled;
use crate::sys::watchdog::has_expired;
use crate::sys::writes::WriteWatch;

/// How long to look for another source. A connected one has no timeout, because its cgroup may be
/// frozen; TCP keepalive detects a failed node.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon it is tried again to fill memory of a process that is changing its mappings.
const AGAIN: Duration = Duration::from_micros(50);
/// Pages that have never been there are filled with their neighbours, so many bytes of them.
const ZEROS_AT_ONCE: u64 = 256 << 10;

/// How often another source is looked for, when the first is gone.
const ANEW: Duration = Duration::from_millis(100);

/// Gives a connection with another source of these ranges.
pub type Again = Box<dyn FnMut(&[Range]) -> io::Result<TcpStream> + Send>;

/// The thread, for as long as the process is watched.
#[derive(Debug)]
pub struct Puller {
    watch: Arc<WriteWatch>,
    orders: Sender<Feed>,
    /// Wakes it for an order; and its end is the thread's.
    control: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
    opened: bool,
}

/// As long as memory is still to come.
#[derive(Debug)]
pub struct Window {
    end: UnixStream,
    source: Source,
}

impl Window {
    /// What is to be watched for its end.
    pub fn source(&self) -> Source {
        self.source
    }

    /// Waits until all memory is there.
    pub fn wait(self) {
        // It is never written: what comes is its end.
        let _ = (&self.end).read(&mut [0]);
    }
}

/// Contents come from now on.
struct Feed {
    conn: TcpStream,
    again: Option<Again>,
    /// Closed when all is there.
    end: UnixStream,
    /// Told when this has been taken.
    taken: Sender<()>,
}

impl Puller {
    /// Begins to take the events of memory of process `pid` that is watched `with_events` from now on; contents of these ranges (ascending)
    /// are to come. When they can never come, that process must not run on: it is killed, and this one ends, which tells its home.
    ///
    /// # Errors
    ///
    /// When there can be no thread.
    pub fn start(watch: Arc<WriteWatch>, pid: i32, late: &[Range]) -> io::Result<Puller> {
        let (control, theirs) = UnixStream::pair()?;
        let (orders, taken) = mpsc::channel();
        let mut server = Server {
            pid,
            watch: Arc::clone(&watch),
            control: theirs,
            orders: taken,
            late: Late::new(late),
            open: None,
            waiting: BTreeSet::new(),
        };
        let thread = std::thread::Builder::new().name("pull".to_owned());
        let thread = thread.spawn(move || server.run())?;
        log::debug!("post-copy: {} bytes to fetch", ranges::total(late));
        Ok(Puller {
            watch,
            orders,
            control: Some(control),
            thread: Some(thread),
            opened: false,
        })
    }

    /// That of the areas concerned.
    pub fn watch(&self) -> &WriteWatch {
        &self.watch
    }

    /// They come on `conn` from now on, and what the process drops is not wanted any more. `again`: where they can be had if that ends.
    ///
    /// # Errors
    ///
    /// When the thread has ended.
    pub fn open(&mut self, conn: TcpStream, again: Option<Again>) -> io::Result<Window> {
        let (end, theirs) = UnixStream::pair()?;
        conn.set_read_timeout(None)?;
        self.opened = true;
        let (taken, is_taken) = mpsc::channel();
        let order = Feed {
            conn,
            again,
            end: theirs,
            taken,
        };
        self.orders.send(order).map_err(|_| ended())?;
        let mut control = self.control.as_ref().ok_or_else(ended)?;
        control.write_all(&[0])?;
        is_taken.recv().map_err(|_| ended())?;
        let source = Source::new(&end);
        Ok(Window { end, source })
    }
}

fn ended() -> io::Error {
    io::ErrorKind::BrokenPipe.into()
}

impl Drop for Puller {
    fn drop(&mut self) {
        drop(self.control.take());
        // One that may still wait for its source ends with this process.
        if let Some(thread) = self.thread.take().filter(|_| !self.opened) {
            // It has nothing to tell.
            let _ = thread.join();
        }
    }
}

/// A window, as the thread has it.
struct Open {
    conn: TcpStream,
    again: Option<Again>,
    /// Why that has ended, and when another one is looked for.
    gone: Option<(io::Error, Instant)>,
    end: UnixStream,
    /// Pages that have been asked for.
    asked: BTreeSet<u64>,
    /// What has come and cannot be filled in yet: address, contents (`None`: so many zeros).
    held: Vec<(u64, Contents)>,
    /// The first disconnection since data last arrived.
    lost_at: Option<Instant>,
    ended: bool,
    buffer: Vec<u8>,
}

struct Server {
    pid: i32,
    watch: Arc<WriteWatch>,
    control: UnixStream,
    orders: Receiver<Feed>,
    /// What is still to come.
    late: Late,
    open: Option<Box<Open>>,
    /// Pages of the process that threads wait for.
    waiting: BTreeSet<u64>,
}

impl Server {
    fn run(&mut self) {
        loop {
            match self.turn() {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => self.lose(&error),
            }
        }
    }

    fn lose(&self, why: &io::Error) -> ! {
        // Nothing of it runs on before this process has ended, and with it what holds back who touches its memory.
        let killed = process::kill(self.pid, SIGKILL);
        log::error!("guest lost: cannot fetch the rest of its memory: {why} ({killed:?})");
        std::process::exit(1);
    }

    /// Waits for something and does it. False: it is over.
    fn turn(&mut self) -> io::Result<bool> {
        let mut fds = vec![
            (self.watch.as_raw_fd(), Interest::Read),
            (self.control.as_raw_fd(), Interest::Read),
        ];
        // What cannot be filled in yet comes first.
        let reads = |open: &&Open| !open.ended && open.held.is_empty() && open.gone.is_none();
        if let Some(open) = self.open.as_deref().filter(reads) {
            fds.push((open.conn.as_raw_fd(), Interest::Read));
        }
        let ready = poll::wait(&fds, self.patience())?;
        if ready[1] && !self.ordered()? {
            return Ok(false);
        }
        if ready[0] {
            self.events()?;
        }
        self.take_orders();
        if let Some(open) = &mut self.open {
            open.find_source(&self.late)?;
        }
        self.serve_waiting()?;
        if let Some(open) = &mut self.open {
            if ready.get(2) == Some(&true) {
                let received = open.receive();
                open.unless_gone(received)?;
            }
            open.fill((&self.watch, &mut self.late), &mut self.waiting)?;
            self.close_if_full()?;
        }
        Ok(true)
    }

    fn patience(&self) -> Option<Duration> {
        let holds = self.open.as_ref().is_some_and(|open| !open.held.is_empty());
        if holds || !self.waiting.iter().all(|page| self.late.holds(*page)) {
            return Some(AGAIN);
        }
        let open = self.open.as_ref()?;
        open.gone.as_ref().map(|_| ANEW)
    }

    /// False: nobody wants this any more.
    fn ordered(&mut self) -> io::Result<bool> {
        let mut byte = [0];
        Ok(matches!(self.control.read(&mut byte), Ok(1)))
    }

    fn take_orders(&mut self) {
        while let Ok(order) = self.orders.try_recv() {
            self.open = Some(Box::new(Open {
                conn: order.conn,
                again: order.again,
                gone: None,
                end: order.end,
                asked: BTreeSet::new(),
                held: Vec::new(),
                lost_at: None,
                ended: false,
                buffer: Vec::new(),
            }));
            // Who waits for that may have ended.
            let _ = order.taken.send(());
        }
    }

    /// Takes all events; faults come before changes of mappings that were made before them.
    fn events(&mut self) -> io::Result<()> {
        while let Some(event) = self.watch.event()? {
            match event {
                Event::Fault(page) => {
                    self.waiting.insert(page);
                }
                Event::Gone { start, end } if self.open.is_some() => self.late.remove(start, end),
                Event::Gone { .. } => {}
            }
        }
        Ok(())
    }

    /// Asks for what threads wait for, or lets them have zeros.
    fn serve_waiting(&mut self) -> io::Result<()> {
        for page in self.waiting.iter().copied().collect::<Vec<u64>>() {
            if !self.waiting.contains(&page) {
                continue;
            }
            match &mut self.open {
                _ if !self.late.holds(page) => self.fill_zero(page)?,
                Some(open) => {
                    let asked = open.ask_for(page);
                    open.unless_gone(asked)?;
                }
                // It is asked for when there is a connection.
                None => {}
            }
        }
        Ok(())
    }

    /// A page that is not to come, and what lies behind it.
    fn fill_zero(&mut self, page: u64) -> io::Result<()> {
        let most = (page + 1).next_multiple_of(ZEROS_AT_ONCE);
        let next = self.late.next_from(page);
        let end = next.map_or(most, |next| next.min(most));
        let mut filled = self.watch.fill_zero(page, end - page)?;
        if filled == Filled::Nowhere {
            filled = self.watch.fill_zero(page, PAGE)?;
        }
        match filled {
            Filled::Bytes(len) => forget(&mut self.waiting, page, len),
            Filled::Changing => {}
            Filled::There | Filled::Nowhere | Filled::Dead => {
                self.waiting.remove(&page);
                self.watch.wake(page, PAGE);
            }
        }
        Ok(())
    }

    fn close_if_full(&mut self) -> io::Result<()> {
        let Some(open) = &self.open else {
            return Ok(());
        };
        if !self.late.is_empty() {
            return match open.ended && open.held.is_empty() {
                true => Err(ImageError::PostCopyIncomplete.into()),
                false => Ok(()),
            };
        }
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        // The source, which is not needed any more, may have gone.
        let _ = (&open.conn).write_all(&DONE.to_le_bytes());
        let _ = open.conn.shutdown(Shutdown::Write);
        log::debug!("post-copy: complete");
        drop(open.end);
        Ok(())
    }
}

impl Open {
    /// The end of the connection is none of the process if there may be another one.
    fn unless_gone(&mut self, done: io::Result<()>) -> io::Result<()> {
        let is_end = |error: &io::Error| {
            matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::BrokenPipe
                    | io::ErrorKind::TimedOut
                    | io::ErrorKind::HostUnreachable
                    | io::ErrorKind::NetworkUnreachable
            )
        };
        match done {
            Err(error) if self.again.is_some() && is_end(&error) => {
                log::info!("post-copy: lost the source node: {error}");
                self.gone.get_or_insert((error, Instant::now()));
                Ok(())
            }
            done => done,
        }
    }

    /// Looks for another source, where the one before is gone.
    fn find_source(&mut self, late: &Late) -> io::Result<()> {
        let due = |gone: &mut (io::Error, Instant)| Instant::now() >= gone.1;
        let (Some(again), Some((why, _))) = (&mut self.again, self.gone.take_if(due)) else {
            return Ok(());
        };
        let lost_at = *self.lost_at.get_or_insert_with(Instant::now);
        match again(&late.ranges()) {
            _ if has_expired(lost_at, scaled(RECONNECT_TIMEOUT)) => return Err(why),
            Ok(conn) => {
                self.conn = conn;
                self.asked.clear();
                self.ended = false;
            }
            Err(error) => {
                log::debug!("post-copy: cannot connect to another source: {error}");
                self.gone = Some((why, Instant::now() + ANEW));
            }
        }
        Ok(())
    }

    /// Has the contents of a page come next; once.
    fn ask_for(&mut self, page: u64) -> io::Result<()> {
        if self.gone.is_some() {
            return Ok(());
        }
        match self.asked.insert(page) {
            true => (&self.conn).write_all(&page.to_le_bytes()),
            false => Ok(()),
        }
    }

    /// Takes one batch.
    fn receive(&mut self) -> io::Result<()> {
        let mut conn = &self.conn;
        let Some(head) = pages::read_head(&mut conn)? else {
            self.ended = true;
            return Ok(());
        };
        head.read_contents(&mut conn, 0, &mut self.buffer)?;
        self.lost_at = None;
        conn.write_all(&TAKEN.to_le_bytes())?;
        let mut at = 0;
        for piece in &head.pieces {
            let len = piece.len as usize;
            let whole =
                piece.addr.is_multiple_of(PAGE) && u64::from(piece.len).is_multiple_of(PAGE);
            if piece.file || piece.kept || piece.late || !whole {
                return Err(InvalidImage::InvalidPostCopy.into());
            }
            if piece.zero {
                self.held.push((piece.addr, Contents::Zeros(len)));
                continue;
            }
            let bytes = self.buffer[at..at + len].to_vec();
            self.held.push((piece.addr, Contents::Bytes(bytes)));
            at += len;
        }
        Ok(())
    }

    /// Fills in what has come, as far as that can be now.
    fn fill(
        &mut self,
        (watch, late): (&WriteWatch, &mut Late),
        waiting: &mut BTreeSet<u64>,
    ) -> io::Result<()> {
        let held = std::mem::take(&mut self.held);
        let mut held = held.into_iter();
        while let Some((addr, contents)) = held.next() {
            if !fill_one((watch, late), waiting, addr, &contents)? {
                self.held.push((addr, contents));
                self.held.extend(held);
                break;
            }
        }
        Ok(())
    }
}
