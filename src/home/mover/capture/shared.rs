//! Applies [`copies`] to the mappings of a departing process.

use std::cell::LazyCell;
use std::io;
use std::mem::ManuallyDrop;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::config::{Feature, Paths};
use crate::home::mover::{FromMover, Leases, View};
use crate::image::capture::check::Fds;
use crate::image::capture::{copies, forwarded};
use crate::image::format::areas;
use crate::image::{Area, FileArea, Kind};
use crate::migrate::libraries::MappedFiles;
use crate::migrate::source::FRAME_LIMIT;
use crate::sys::{openers, procfs, tracked};
use crate::wire::client::Client;
use crate::wire::control::ToMosd;
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::refusal::Refusal;

/// Marks the mappings that are forwarded whatever leases are available.
pub(in crate::home) fn mark(pid: i32, areas: &mut [Area], filters: u32) {
    mark_with(pid, areas, filters, Fds::Read);
}

/// Without its fds, a file that the process has open for writing is not marked. That file gets no lease.
pub(in crate::home) fn mark_with(pid: i32, areas: &mut [Area], filters: u32, fds: Fds) {
    if Feature::RemoteShm.is_enabled() {
        forwarded::mark(pid, areas, filters, fds);
    }
}

/// Marks as [`mark`] does, and returns what `why_not` has against the result.
///
/// Both look for other users of nameless memory among all processes, and must suspect any that they
/// cannot inspect. If only `why_not` finds one, that memory is forwarded after all.
pub(in crate::home) fn mark_and_check(
    pid: i32,
    areas: &mut [Area],
    filters: u32,
    why_not: impl Fn(i32, &[Area], u32) -> Option<String>,
) -> Option<String> {
    mark(pid, areas, filters);
    let why = why_not(pid, areas, filters)?;
    if !Feature::RemoteShm.is_enabled() {
        return Some(why);
    }
    forwarded::mark_files(areas, |area, _| area.kind == Kind::Common);
    why_not(pid, areas, filters)
}

/// The mappings of a process, for a quick check of whether it could migrate: all that can be
/// forwarded are marked.
pub(in crate::home) fn areas_to_check(pid: i32) -> io::Result<Vec<Area>> {
    let mut areas = areas::areas(pid)?;
    if Feature::RemoteShm.is_enabled() {
        forwarded::mark_files(&mut areas, |_, _| true);
    }
    Ok(areas)
}

/// The files for which a mover has requested leases.
#[derive(Default)]
pub(crate) struct Views {
    leased: Vec<View>,
    refused: Vec<View>,
    /// mosd blocks writers while these are open, normally until the mover exits.
    holds: ManuallyDrop<Vec<Client>>,
}

impl Views {
    /// Leases the files of the remaining data mappings, and marks those that get no lease.
    pub fn lease(
        &mut self,
        pid: i32,
        areas: &mut [Area],
        warden: &mut UnixStream,
    ) -> Result<(), Refusal> {
        self.mark_refused(areas);
        let wanted = views(pid, areas);
        if wanted.is_empty() && self.leased.is_empty() {
            return Ok(());
        }
        // Before there are leases, for which some would not wait. Without mosd's help those fail.
        if wanted != self.leased
            && let Err(error) = hold_writers(&wanted).map(|client| self.holds.push(client))
        {
            log::debug!("mosd holds no writers: {error}");
        }
        if let Err(why) = request(&wanted, warden) {
            if !Feature::RemoteShm.is_enabled() {
                return Err(why);
            }
            let is_refused = |view: &View| request(std::slice::from_ref(view), warden).is_err();
            self.refused.extend(wanted.into_iter().filter(is_refused));
            self.mark_refused(areas);
            request(&views(pid, areas), warden)?;
        }
        self.leased = views(pid, areas);
        Ok(())
    }

    /// Lets others write privately mapped files during pre-copy. They have no writer now, so their
    /// change times will show any.
    pub fn release_private(
        &mut self,
        areas: &[Area],
        warden: &mut UnixStream,
    ) -> Result<(), Refusal> {
        let shared = areas::files(areas.iter().filter(|area| area.is_shared()));
        let (shared, before) = (Vec::from_iter(shared.iter().map(view)), self.leased.len());
        self.leased.retain(|it| shared.contains(it));
        if self.leased.len() < before {
            request(&self.leased, warden)?;
            self.holds.clear();
        }
        Ok(())
    }

    /// The mapped files that the target's cache can hold.
    pub fn cacheable(&self, pid: i32, home: Ipv4Addr) -> io::Result<MappedFiles> {
        let is_leased = |file: &FileArea| self.leased.contains(&view(file));
        Ok(MappedFiles::at_home(
            pid,
            &areas::areas(pid)?,
            home,
            is_leased,
        ))
    }

    pub fn mark_refused(&self, areas: &mut [Area]) {
        forwarded::mark_files(areas, |_, file| self.refused.contains(&view(file)));
    }
}

fn view(file: &FileArea) -> View {
    let (path, inode) = (file.path.clone(), file.inode);
    View { path, inode }
}

/// The files that need a lease.
fn views(pid: i32, areas: &[Area]) -> Vec<View> {
    let fds = LazyCell::new(|| procfs::fds(pid).ok());
    let is_open = |file: &FileArea| {
        let is_it = |(fd, path): &(i32, String)| {
            *path == file.path && !tracked::file_of(pid, *fd).is_ok_and(|it| it.1 != file.inode)
        };
        fds.as_ref().is_none_or(|fds| fds.iter().any(is_it))
    };
    Vec::from_iter(copies::to_lease(areas, is_open).iter().map(view))
}

/// Has the warden replace this mover's leases.
fn request(views: &[View], warden: &mut UnixStream) -> Result<(), Refusal> {
    write_frame(warden, &FromMover::Views(views.to_vec()))?;
    match read_frame(warden, FRAME_LIMIT)? {
        Leases::Taken => Ok(()),
        Leases::Refused(why) => Err(Refusal::lasting(why)),
    }
}

/// Has mosd hold who wants to write these files, while the connection lasts. Then its warden has said the same.
fn hold_writers(views: &[View]) -> io::Result<Client> {
    let mut client = Client::connect(&Paths::from_env())?;
    for view in views {
        let path = Path::new(&view.path);
        if !openers::is_of_system(path)
            && let Ok(file) = openers::reference(path)
        {
            let fd = file.as_raw_fd();
            client.ask(&ToMosd::Lends { fd })?;
        }
    }
    Ok(client)
}
