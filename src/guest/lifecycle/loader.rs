//! Loads a new program or a forked worker from home into a local process that is blocked in a
//! syscall.

use std::io;
use std::os::fd::AsFd;

use crate::guest::host::Syscall;
use crate::guest::lifecycle::spawner::{copy_process, reap};
use crate::guest::mm::MappedFileCache;
use crate::guest::task::{Current, Task};
use crate::image::layout::{self, Plot};
use crate::image::successor::{self, Fetched, Successor, lay_out, take_over};
use crate::image::template::Shape;
use crate::image::young::Young;
use crate::image::{FileArea, Program, areas};
use crate::migrate::deputy::pages::Pages;
use crate::migrate::{fault, tracee};
use crate::sys::errno::gone;
use crate::sys::ids::{Fd, Pid};
use crate::sys::inject::Injector;
use crate::sys::ptrace::Stopped;
use crate::wire::control::HomeFile;

/// The pid that a template asks for. One near the guests' pids would be in the way.
const TEMPLATE_PID: Pid = Pid(2);
/// A program's files at home, by the inodes of their local copies.
pub type MappedFiles = Vec<(u64, FileArea)>;

/// A stopped copy of a worker as it arrived, which supplies the pages that the next one shares.
pub struct Template {
    pid: Pid,
    shape: Shape,
    files: MappedFiles,
}

impl Template {
    pub fn pid(&self) -> Pid {
        self.pid
    }
}

impl Drop for Template {
    fn drop(&mut self) {
        // The OOM killer may have been first.
        let _ = tracee::kill(self.pid.0);
        reap(self.pid);
    }
}

/// A process whose VMAs are in place, but not their contents.
pub struct Layout {
    injector: Injector,
    files: MappedFiles,
}

/// Loads a program that has not started yet, and moves the thread to its task.
pub(super) fn load_program(
    current: &mut Current,
    call: &Syscall,
    cache: &MappedFileCache,
    (program, fetched): &(Successor, Fetched),
) -> io::Result<(Task, MappedFiles)> {
    if let Some(why) = current.host().cpu_mismatch(&program.needs, program.begins) {
        return Err(io::Error::other(why));
    }
    let mut image = program.image(current.image());
    image.check()?;
    fault::point("exec.image")?;
    current
        .thread()
        .preserve_on_exec(&mut image.program.threads[0]);
    let vmas = layout::places(&image.program)?;
    let Layout { injector, files } = map_vmas(
        current,
        call,
        cache,
        (&image.program, &vmas),
        &program.files,
    )?;
    take_over(
        injector,
        (&image.program.threads[0], &vmas),
        (&program.pieces, fetched),
        &mut home_pages(current),
    )?;
    fault::point("exec.built")?;
    Ok((current.exec(image)?, files))
}

/// Loads a worker into a copy of `template`, if there is one, and leaves the template for the next.
pub(super) fn load_worker(
    current: &mut Current,
    call: &Syscall,
    cache: &MappedFileCache,
    worker: &Young,
    template: &mut Option<Template>,
) -> io::Result<(Task, MappedFiles)> {
    let mut shape = Shape::of(worker)?;
    fault::point("young.image")?;
    template.take_if(|template| !template.shape.leads_to(&shape));
    let (pid, stub) = (current.pid(), current.stub());
    let blank;
    let (present, files) = match &template {
        Some(template) if current.stop_in(call)? => (&template.shape, template.files.clone()),
        Some(_) => return Err(gone()),
        None => {
            let layout = map_vmas(
                current,
                call,
                cache,
                (&worker.meta.program, shape.places()),
                &worker.files,
            )?;
            layout.injector.finish()?;
            blank = shape.blank();
            (&blank, layout.files)
        }
    };
    let is_stale = shape.give(
        (Stopped::known(pid.0), stub),
        present,
        &mut home_pages(current),
    )?;
    template.take_if(|_| is_stale);
    if template.is_none() {
        *template = Some(Template {
            pid: copy_process(current, pid, TEMPLATE_PID)?.0,
            shape: shape.clone(),
            files: files.clone(),
        });
    }
    shape.wake(Stopped::known(pid.0), current.program())?;
    fault::point("young.built")?;
    let image = current.image().clone();
    Ok((current.exec(image)?, files))
}

fn home_pages<'a>(current: &'a mut Current) -> Pages<'a> {
    Pages {
        pid: current.home().pid,
        deputy: current.deputy(),
    }
}

/// Gives the process its files, stops it, and replaces its address space.
fn map_vmas(
    current: &mut Current,
    call: &Syscall,
    cache: &MappedFileCache,
    (program, vmas): (&Program, &[Plot]),
    identities: &[HomeFile],
) -> io::Result<Layout> {
    let mapped = areas::files(&program.areas);
    if mapped.len() != identities.len() {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let (elf, ends) = (
        add_minimal_elf(current, call)?,
        layout::mapped_to(vmas, mapped.len()),
    );
    let (mut fds, mut files) = (Vec::new(), Vec::new());
    for ((file, identity), end) in mapped.into_iter().zip(identities).zip(ends) {
        let identity = HomeFile {
            home: current.home().node,
            ..*identity
        };
        let copy = cache.get_or_fetch(current, &file.path, &identity, end.min(identity.size))?;
        fds.push(current.add_fd(call, copy.as_fd())?.0);
        files.push((copy.inode()?, file));
    }
    if !current.stop_in(call)? {
        return Err(gone());
    }
    let injector = lay_out(
        Stopped::known(current.tid().0),
        elf.0,
        (program, vmas),
        &fds,
    )?;
    Ok(Layout { injector, files })
}

/// Leaves the process stopped, with nothing of its program.
pub(super) fn unload(current: &mut Current, call: &Syscall) -> io::Result<()> {
    let elf = add_minimal_elf(current, call)?;
    if !current.stop_in(call)? {
        return Err(gone());
    }
    successor::clear(Stopped::known(current.pid().0), elf.0, current.stub())
}

fn add_minimal_elf(task: &Task, call: &Syscall) -> io::Result<Fd> {
    task.add_fd(call, task.host().minimal_elf().ok_or_else(gone)?)
}
