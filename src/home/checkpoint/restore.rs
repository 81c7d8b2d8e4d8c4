//! The other end of a checkpoint: mosrun, which has opened the files, becomes the program; or its children do that were saved together.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;

use crate::home::checkpoint::overflow;
use crate::home::checkpoint::saved::options::Overrides;
use crate::home::checkpoint::saved::relocation::Relocation;
use crate::home::checkpoint::saved::tree::record::SavedTree;
use crate::home::checkpoint::saved::{Checkpoint, Saved, with_path};
use crate::home::mover::interrupted::lasting;
use crate::home::mover::roles::FromMoverExt;
use crate::home::mover::{FromMover, register};
use crate::image::Program;
use crate::image::restore::replace::{self, Replacement, Shared};
use crate::migrate::fault;
use crate::sys::locks::Lock;
use crate::sys::tracked::copy_of_descriptor;
use crate::sys::{cpu, procfs, socket, tracked};
use crate::wire::client::{Client, Welcome};
use crate::wire::control::Outcome;
use crate::wire::cpu::Cpu;
use crate::wire::frame::{read_frame, write_frame};
use crate::wire::refusal::Refusal;

/// Said to mosrun first: this mover is there, and has both of its descriptors.
pub const IS_THERE: u8 = b'M';
/// Said to it last, if it has not become the program itself: its children have.
pub const ARE_THERE: &str = "C";
/// The size limit for encoded [`Overrides`], in bytes.
const MAX_OVERRIDES: usize = 256;

/// Has `pid` become what its descriptor `file` holds; by `answer` it hears why not, as long as it is mosrun.
pub fn restart(
    pid: i32,
    (file, answer): (i32, i32),
    warden: &mut UnixStream,
    client: &mut Client,
) -> Outcome {
    let Ok(mut answer) = copy_of_descriptor(pid, answer).map(UnixStream::from) else {
        return Outcome::Gone;
    };
    let mut has_overrides = [0];
    let errors = socket::recv_with_fd(&answer, &mut has_overrides);
    let overrides = match has_overrides {
        [0] => Ok(Overrides::default()),
        _ => read_frame(&mut answer, MAX_OVERRIDES),
    };
    let begun = copy_of_descriptor(pid, file).and_then(|file| {
        answer.write_all(&[IS_THERE])?;
        Ok(file.into())
    });
    // Read now: the restart closes this descriptor.
    let path = procfs::descriptor(pid, file).unwrap_or_default();
    let stderr = Cell::new(errors.ok().and_then(|(_, fd)| fd));
    // Prints at most once, on behalf of a mosrun whose memory has already been replaced.
    let report = |error: io::Error| {
        let error = with_path(error, path.as_ref());
        if let Some(stderr) = stderr.take() {
            let message = format!("mosrun: restoration failed: {error}\n");
            let _ = File::from(stderr).write_all(message.as_bytes());
        }
        error
    };
    let restarted =
        begun.and_then(|file| try_restart(pid, file, overrides?, warden, client, &report));
    let error = match restarted {
        Ok(false) => return Outcome::Done,
        // Nobody is there to hear it if that fails.
        Ok(true) => {
            let _ = answer.write_all(ARE_THERE.as_bytes());
            return Outcome::Done;
        }
        Err(error) => with_path(error, path.as_ref()),
    };
    let why = format!("restoration failed: {error}");
    // It is either still mosrun, which says it, or no more.
    match tracked::alive(pid) {
        true => drop(answer.write_all(why.as_bytes())),
        false => drop(report(error)),
    }
    Outcome::Stayed(Refusal::lasting(why))
}

/// Whether it was saved with others: then its children are the programs.
fn try_restart(
    pid: i32,
    file: File,
    overrides: Overrides,
    warden: &mut UnixStream,
    client: &mut Client,
    report: &dyn Fn(io::Error) -> io::Error,
) -> io::Result<bool> {
    fault::point("restart.begin")?;
    let here = register(client)?;
    let mut checkpoint = Checkpoint::open(file.try_clone()?)?;
    Relocation::apply(&mut checkpoint, &file);
    match &mut checkpoint {
        Checkpoint::One(saved) => overrides.apply([&mut saved.head.settings]),
        Checkpoint::Tree(saved) => {
            overrides.apply(saved.tree.members.iter_mut().map(|it| &mut it.settings))
        }
    }
    match checkpoint {
        Checkpoint::One(saved) => {
            restart_one(pid, *saved, warden, &here.cpu, report).map(|()| false)
        }
        Checkpoint::Tree(saved) => {
            restart_tree(pid, *saved, (warden, client), &here).map(|()| true)
        }
    }
}

fn restart_one(
    pid: i32,
    saved: Saved,
    warden: &mut UnixStream,
    here: &Cpu,
    report: &dyn Fn(io::Error) -> io::Error,
) -> io::Result<()> {
    check_cpu(here, &saved.program)?;
    let kept: Vec<i32> = saved.head.files.iter().map(|file| file.fd).collect();
    let closed = all_but(pid, &kept)?;
    fault::point("restart.memory")?;
    let settings = saved.head.settings.clone();
    write_frame(warden, &FromMover::Becomes { pid, settings })?;
    let mut roles = saved.job.roles.clone();
    roles.processes.iter_mut().for_each(|it| it.pid = pid);
    let (program, threads) = (saved.program.clone(), saved.head.threads.clone());
    let locks = saved.head.files.iter();
    let locks: Vec<(i32, Lock)> = locks
        .flat_map(|file| file.locks.iter().map(|lock| (file.fd, *lock)))
        .collect();
    let replacement = Replacement {
        program: &program,
        threads: &threads,
        shared: &[],
        alarms: &saved.head.alarms.clone(),
        standing: &saved.head.standing.clone(),
        locks: &locks,
        closed: &closed,
        numbers: false,
        stubs: lasting::stubs_for(&program),
    };
    let replaced = replace::replace_or_report(pid, replacement, saved.memory()?, report)?;
    lasting::go_in(&replaced, &program).map_err(report)?;
    FromMoverExt::Restored(roles).send(warden).map_err(report)?;
    lasting::go_on(replaced, &program).map_err(report)
}

/// None of them goes on before all are there.
fn restart_tree(
    mosrun: i32,
    saved: SavedTree,
    (warden, client): (&mut UnixStream, &mut Client),
    here: &Welcome,
) -> io::Result<()> {
    for (program, _) in &saved.programs {
        check_cpu(&here.cpu, program)?;
    }
    let to_freeze = overflow::select(&saved, warden)?;
    let (tree, mut stand) = (&saved.tree, Vec::new());
    for (at, (member, (program, _))) in tree.living().zip(&saved.programs).enumerate() {
        let pid = member.pid;
        let kept = member.descriptors.iter();
        let kept: Vec<i32> = kept.map(|descriptor| descriptor.fd).collect();
        let shared = member.views.iter().map(|view| Shared {
            start: view.start,
            end: view.end,
            prot: view.prot,
            fd: tree.thing_at(view.thing),
            offset: view.offset,
        });
        let locks = member.descriptors.iter();
        let locks = locks.flat_map(|it| it.locks.iter().map(|lock| (it.fd, *lock)));
        fault::point("restart.memory")?;
        let settings = member.settings.clone();
        write_frame(warden, &FromMover::Becomes { pid, settings })?;
        let freezes = to_freeze.get(&pid).copied();
        if let Some(bytes) = freezes {
            FromMoverExt::Freezes { pid, bytes }.send(warden)?;
        }
        let replacement = Replacement {
            program,
            threads: &member.threads,
            shared: &shared.collect::<Vec<_>>(),
            alarms: &member.alarms,
            standing: &member.standing,
            locks: &locks.collect::<Vec<_>>(),
            closed: &all_but(pid, &kept)?,
            numbers: true,
            stubs: freezes.map_or(lasting::stubs_for(program), |_| 0),
        };
        let of = |error: io::Error| io::Error::new(error.kind(), format!("process {pid}: {error}"));
        let replaced = replace::replace(pid, replacement, saved.memory(at)?).map_err(of)?;
        if freezes.is_some() {
            overflow::freeze((replaced, program), here, warden, client).map_err(of)?;
            continue;
        }
        lasting::go_in(&replaced, program).map_err(of)?;
        stand.push((replaced, program));
    }
    FromMoverExt::Restored(saved.job.roles.clone()).send(warden)?;
    for (replaced, program) in stand {
        lasting::go_on(replaced, program)?;
    }
    let first = tree.members[0].pid;
    write_frame(warden, &FromMover::Attends { pid: mosrun, first })
}

/// Fails if the program may depend on features or registers that this CPU lacks.
pub(super) fn check_cpu(here: &Cpu, program: &Program) -> io::Result<()> {
    match program.cpu_needs().unmet_at_restart(here) {
        None => {
            Ok((program.check_registers(cpu::xfeatures()))
                .and_then(|()| program.check_altstacks())?)
        }
        Some(lacking) => Err(io::Error::other(format!(
            "this node {lacking}, which the process may depend on"
        ))),
    }
}

/// The descriptors of a process that are none of these, as ranges.
fn all_but(pid: i32, kept: &[i32]) -> io::Result<Vec<(u32, u32)>> {
    let mut open = procfs::descriptors(pid)?;
    open.retain(|fd| !kept.contains(fd));
    open.sort_unstable();
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for fd in open.into_iter().map(|fd| fd as u32) {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == fd => *last = fd,
            _ => ranges.push((fd, fd)),
        }
    }
    Ok(ranges)
}
