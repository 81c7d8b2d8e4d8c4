//! Where those wait who want to write files that have been lent.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mio::{Registry, Token, Waker};

use crate::sys::openers::{self, Desk, FileOpener, is_of_system, own_path};
use crate::sys::turn;
use crate::wire::control::FileName;

/// The kernel has others wait no longer for a lease (`fs.lease-break-time`).
const PATIENCE: Duration = Duration::from_secs(45);

/// Made with the first file; `None` within: there can be none.
#[derive(Default)]
pub struct Impatient(Option<Option<Arc<Hall>>>);

pub struct Hall {
    desk: Desk,
    state: Mutex<State>,
    waker: Waker,
}

#[derive(Default)]
pub struct State {
    pub files: HashMap<FileName, Lent>,
    held: Vec<Lenders>,
}

pub struct Lent {
    /// Stands for it, and does not open it.
    file: File,
    /// The connections of those who have lent it, each as often as it has.
    by: Vec<usize>,
}

pub struct Lenders {
    name: FileName,
    asker: FileOpener,
    pub until: Instant,
    told: bool,
}

impl Impatient {
    pub fn hall(&self) -> Option<&Arc<Hall>> {
        self.0.as_ref()?.as_ref()
    }

    pub fn open(&mut self, registry: &Registry, token: Token) -> Option<&Arc<Hall>> {
        let new = || Hall::new(registry, token).ok();
        self.0.get_or_insert_with(new).as_ref()
    }
}

impl Hall {
    fn new(registry: &Registry, token: Token) -> io::Result<Arc<Hall>> {
        let hall = Arc::new(Hall {
            desk: Desk::new()?,
            state: Mutex::default(),
            waker: Waker::new(registry, token)?,
        });
        let served = Arc::clone(&hall);
        // Apart from all else that mosd does, as that may open such a file itself.
        let thread = std::thread::Builder::new().name("openers".to_owned());
        thread.spawn(move || served.serve())?;
        Ok(hall)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn lends(&self, token: usize, uid: u32, path: &Path) -> io::Result<()> {
        let file = openers::reference(path)?;
        let facts = file.metadata()?;
        // As with leases, only who owns a file has others wait for it.
        let may = uid == 0 || uid == facts.uid();
        if !may || !facts.is_file() || is_of_system(&fs::read_link(own_path(&file))?) {
            return Ok(());
        }
        let mut state = self.state();
        let lent = state.files.entry((facts.dev(), facts.ino()));
        let lent = lent.or_insert_with(|| Lent {
            file,
            by: Vec::new(),
        });
        lent.by.push(token);
        self.desk.mark(&own_path(&lent.file))?;
        // This one may be the one who can have it back.
        let name = (facts.dev(), facts.ino());
        let mut waiting = state.held.iter_mut().filter(|held| held.name == name);
        if waiting.any(|held| std::mem::take(&mut held.told)) {
            self.waker.wake()?;
        }
        Ok(())
    }

    /// One lender has it back, from once or from `all` times.
    pub fn has_back(&self, name: FileName, token: usize, all: bool) {
        let mut state = self.state();
        let Some(lent) = state.files.get_mut(&name) else {
            return;
        };
        match lent.by.iter().position(|by| *by == token) {
            Some(_) if all => lent.by.retain(|by| *by != token),
            Some(at) => drop(lent.by.swap_remove(at)),
            None => return,
        }
        if lent.by.is_empty()
            && let Some(lent) = state.files.remove(&name)
        {
            if let Err(error) = self.desk.unmark(&own_path(&lent.file)) {
                log::debug!("a file that was lent: {error}");
            }
            drop(state);
            self.release(|held| held.name == name);
        }
    }

    pub fn release(&self, which: impl Fn(&Lenders) -> bool) {
        let mut state = self.state();
        for held in state.held.extract_if(.., |held| which(held)) {
            self.desk.answer(&held.asker, true);
        }
    }

    pub fn newly_wanted(&self) -> Vec<(FileName, Vec<usize>)> {
        let mut state = self.state();
        let State { files, held } = &mut *state;
        let new = held.iter_mut().filter(|held| !held.told);
        let wanted = new.filter_map(|held| {
            held.told = true;
            Some((held.name, files.get(&held.name)?.by.clone()))
        });
        wanted.collect()
    }

    /// For as long as mosd lives.
    fn serve(&self) {
        turn::keep_first();
        loop {
            match self.desk.asked() {
                Ok(asker) => self.asked(asker),
                Err(error) => log::debug!("a file cannot be opened: {error}"),
            }
        }
    }

    fn asked(&self, asker: FileOpener) {
        let facts = asker.file.metadata().ok();
        let name = facts.map(|facts| (facts.dev(), facts.ino()));
        let name = name.filter(|_| asker.writes_impatiently());
        let mut state = self.state();
        match name.filter(|name| state.files.contains_key(name)) {
            None => self.desk.answer(&asker, true),
            Some(name) => {
                state.held.push(Lenders {
                    name,
                    asker,
                    until: Instant::now() + PATIENCE,
                    told: false,
                });
                if let Err(error) = self.waker.wake() {
                    log::warn!("cannot wake the event loop for a file request: {error}");
                }
            }
        }
    }
}
