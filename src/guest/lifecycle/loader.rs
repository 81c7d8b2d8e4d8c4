//! Loads a new program from home into a local process that is blocked in a syscall.

use std::io;
use std::os::fd::AsFd;

use crate::guest::host::Syscall;
use crate::guest::mm::MappedFileCache;
use crate::guest::task::{Current, Task};
use crate::image::format::areas;
use crate::image::restore::successor::{self, Fetched, Successor, lay_out, take_over};
use crate::image::transfer::layout::{self, Plot};
use crate::image::{FileArea, Program};
use crate::migrate::deputy::pages::Pages;
use crate::migrate::fault;
use crate::sys::errno::gone;
use crate::sys::ids::Fd;
use crate::sys::inject::Injector;
use crate::sys::ptrace::Stopped;
use crate::wire::control::HomeFile;

/// A program's files at home, by the inodes of their local copies.
pub type MappedFiles = Vec<(u64, FileArea)>;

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
    let mut task = current.exec(image)?;
    task.first().adapt_to_cpu()?;
    Ok((task, files))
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
