//! What the guest reads of itself: of its memory as the kernel here knows it, of its signals as its host does, of all else as home tells.

use std::io;

use crate::guest::looks::Look;
use crate::guest::process::Guest;
use crate::guest::stop::number_of;
use crate::guest::thread::Thread;
use crate::image::gadget::ours;
use crate::image::{Area, Kind, areas};
use crate::sys::abi::{self, SIG_DFL, SIG_IGN};
use crate::sys::own_files::{File, thread_of};
use crate::sys::own_text::{self, Footprint, Signals};
use crate::sys::pagemap;
use crate::wire::channel::STUB_SIZE;

const PROT_WRITE: u32 = 2;

impl Guest {
    /// The text of a file in which the guest reads of itself, open as `fd`; or `-errno`.
    pub fn told(&mut self, t: usize, fd: i32, look: &Look) -> io::Result<Result<Vec<u8>, i64>> {
        let by_home = !matches!(
            look.file,
            File::Cmdline | File::Environ | File::Statm | File::SmapsRollup
        );
        let home = match by_home {
            true => match self.threads[t].deputy.read_all(fd)? {
                Ok(text) => own_text::letters(&text),
                Err(errno) => return Ok(Err(errno)),
            },
            false => String::new(),
        };
        let times = match look.file {
            File::Stat => self.stat_times(t, thread_of(&look.path), &home)?,
            _ => Default::default(),
        };
        let thread = self.looked_at(look);
        let guest = self.guest();
        let here = |name: &str| own_text::here(guest, name);
        let text = match look.file {
            File::Cmdline => here("cmdline")?,
            File::Environ => here("environ")?,
            File::Maps => self.told_areas(&here("maps")?, &home)?,
            File::Smaps => self.told_areas(&here("smaps")?, &home)?,
            File::SmapsRollup => {
                let areas = self.own_areas()?;
                let (first, last) = (areas.first(), areas.last());
                let bounds = first
                    .zip(last)
                    .map_or((0, 0), |(first, last)| (first.start, last.end));
                own_text::rollup(&here("smaps_rollup")?, bounds)
            }
            File::Schedstat => own_text::schedstat(&home, thread.cpu_away()),
            File::Statm => own_text::statm(&here("statm")?, &self.own_memory()?),
            File::Stat => {
                let statm = own_text::statm(&here("statm")?, &self.own_memory()?);
                let signals = self.signals_of(thread);
                own_text::stat(&home, &statm, &signals, times)?
            }
            File::Status => {
                let signals = self.signals_of(thread);
                own_text::status(&home, &here("status")?, &self.own_memory()?, &signals)
            }
        };
        Ok(Ok(own_text::bytes(&text)))
    }

    fn told_areas(&self, here: &str, home: &str) -> io::Result<String> {
        let stack = self.own_areas()?;
        let stack = stack.iter().find(|area| area.kind == Kind::Stack);
        let stub = ours(self.meta.program.stub);
        Ok(own_text::maps(
            here,
            home,
            &stub,
            stack.map_or(0, |area| area.start),
        ))
    }

    /// The thread that a file is of; of the whole process: the first one.
    fn looked_at(&self, look: &Look) -> &Thread {
        let tid = thread_of(&look.path);
        let mut threads = self.threads.iter();
        let found = threads.find(|thread| Some(thread.home_tid) == tid);
        found.unwrap_or(&self.threads[0])
    }

    fn signals_of(&self, thread: &Thread) -> Signals {
        let with = |fits: &dyn Fn(u64) -> bool| {
            let actions = self.meta.program.actions.iter().enumerate();
            let fitting = actions.filter(|(_, [handler, ..])| fits(*handler));
            fitting.fold(0, |set, (at, _)| set | 1 << at)
        };
        let pending = thread
            .pending
            .iter()
            .map(|info| abi::bit(number_of(&info[..])));
        Signals {
            pending: pending.fold(0, |set, signal| set | signal),
            blocked: thread.mask,
            ignored: with(&|handler| handler == SIG_IGN),
            caught: with(&|handler| handler != SIG_IGN && handler != SIG_DFL),
        }
    }

    /// Its mappings without ours, and the kernel's that is in every process.
    fn own_areas(&self) -> io::Result<Vec<Area>> {
        let mut areas = areas::of_guest(self.guest(), &self.meta.program.areas)?;
        let stub = ours(self.meta.program.stub);
        areas.retain(|area| !stub.contains(&area.start) && area.kind != Kind::Vsyscall);
        self.files.label_known(&mut areas);
        Ok(areas)
    }

    fn own_memory(&self) -> io::Result<Footprint> {
        let areas = self.own_areas()?;
        let guest = self.guest();
        let sum = |fits: &dyn Fn(&Area) -> bool| -> u64 {
            areas.iter().filter(|area| fits(area)).map(Area::len).sum()
        };
        let present = |start, end| -> io::Result<u64> {
            let ranges = pagemap::present(guest, start, end)?;
            Ok(ranges.iter().map(|(start, end)| end - start).sum())
        };
        let common = areas.iter().filter(|area| area.kind == Kind::Common);
        let shared = common.map(|area| present(area.start, area.end));
        // Not all that is ours: where nothing is mapped would count as contents.
        let stub = self.meta.program.stub;
        Ok(Footprint {
            size: sum(&|_| true),
            data: sum(&|area| is_data(area)),
            stack: sum(&|area| area.kind == Kind::Stack),
            shared: shared.sum::<io::Result<u64>>()?,
            hidden: present(stub, stub + STUB_SIZE)?,
            hidden_code: pagemap::PAGE,
        })
    }
}

fn is_data(area: &Area) -> bool {
    let private = !area.shared && !matches!(area.kind, Kind::Common | Kind::Stack);
    private && area.prot & PROT_WRITE != 0
}
