//! Lets a rewound process run: at home as after a return, or elsewhere as after an onward migration.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use super::RecoveryError;
use super::rewind::Rewound;
use super::signals::{self, Recipient};
use crate::home::mover::capture::process::Process;
use crate::home::mover::capture::shared::Views;
use crate::home::mover::depart::{offer, peer_address};
use crate::home::mover::restore::arrival::{Arrival, Vdso};
use crate::home::mover::return_home::report_return;
use crate::image::format::areas;
use crate::image::format::calls::Calls;
use crate::image::format::ranges::{Range, common, minus, sorted};
use crate::image::transfer::copier::is_anonymous;
use crate::image::{Area, FileArea, Kind, Moment, OwnFile};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::mirror::mirrored_all;
use crate::migrate::outgoing::{Late, Outgoing};
use crate::migrate::source;
use crate::sys::{abi, own_text};
use crate::wire::client::Client;
use crate::wire::control::Figures;
use crate::wire::refusal::Refusal;

/// Fails with `OutOfMemory` if the process does not fit.
pub(super) fn at_home(pid: i32, rewound: Rewound, warden: &mut UnixStream) -> io::Result<()> {
    let Rewound {
        mut image,
        memory,
        mut deputies,
    } = rewound;
    std::thread::sleep(image.arrived(Moment::now(0)));
    let mut arrival = Arrival::new(pid, image, None)?;
    arrival.check_files()?;
    arrival.keep(&memory.unchanged())?;
    let mut pages = memory
        .changed()
        .into_iter()
        .flat_map(|it| (it.0..it.1).step_by(abi::PAGE as usize));
    if let Err(error) = pages.try_for_each(|address| arrival.page(address, &memory.page(address)?))
    {
        // ps(1) reads the arguments from the stack.
        let heaps = extent(&arrival.meta.program.areas, |it| {
            is_anonymous(it) && it.kind != Kind::Stack
        });
        for (start, end) in common(memory.in_journal(), &heaps) {
            deputies[0].raw_call(
                abi::SYS_MADVISE,
                [start, end - start, abi::MADV_DONTNEED, 0, 0, 0],
            )?;
        }
        return Err(error);
    }
    arrival.restore(&mut deputies, Vdso::Unchanged)?;
    for file in &arrival.meta.seat.looks {
        translate_offset(file, &mut deputies[0])?;
    }
    // A return would queue them without a record, and the next mover again.
    let program = &mut arrival.meta.program;
    for (thread, deputy) in program.threads.iter_mut().zip(&mut deputies) {
        let (pending, to) = (std::mem::take(&mut thread.pending), (deputy, thread.tid));
        signals::requeue(
            (pid, program.stub),
            thread.stub,
            &pending,
            to,
            Recipient::Thread,
        )?;
    }
    // The process resumes even if its warden was killed.
    let _ = report_return(&arrival.meta, warden);
    arrival.resume(deputies)
}

/// Moves the offset of a procfs file from the text that the host has shown to that line of the real one.
fn translate_offset(file: &OwnFile, deputy: &mut Deputy) -> io::Result<()> {
    let seek = |offset, whence| [file.fd as u64, offset, whence, 0, 0, 0];
    if file.read > 0
        && !file.text.is_empty()
        && deputy.raw_call(abi::SYS_LSEEK, seek(0, abi::SEEK_CUR))? == file.read as i64
    {
        let real = deputy.read_all(file.fd)?.unwrap_or_default();
        let offset = own_text::same_place(&file.text, file.read, &real);
        deputy.raw_call(abi::SYS_LSEEK, seek(offset, abi::SEEK_SET))?;
    }
    Ok(())
}

pub(super) fn on_node(
    process: &Process,
    rewound: Rewound,
    warden: &mut UnixStream,
    client: &mut Client,
) -> Result<Figures, Refusal> {
    let Rewound {
        mut image,
        memory,
        mut deputies,
    } = rewound;
    let (id, start, program) = (process.id()?, Instant::now(), &mut image.program);
    match_files(id.pid, &mut program.areas, &mut deputies[0])?;
    let (mut leases, mut leased) = (Views::default(), program.areas.clone());
    leases.lease(id.pid, &mut leased, warden)?;
    if leased != program.areas {
        return Err(Refusal::passing(RecoveryError::NoLease));
    }
    program.fit_state()?;
    deputies[0].set_actions(&mirrored_all(&program.actions, program.stub))?;
    image.journey.home_has = Some(common(
        &memory.unchanged(),
        &extent(&program.areas, is_anonymous),
    ));

    let bytes = program
        .areas
        .iter()
        .filter(|it| !it.is_forwarded())
        .map(Area::len)
        .sum();
    let mut target = offer(process, program.needs, bytes, client)?;
    let (conn, mut sender) = (&mut target.conn, Outgoing::from_home(id.pid, None));
    sender.set_distant(conn, target.is_distant)?;
    sender.negotiate(conn, target.reply, target.route, Late::Never)?;
    sender.share_files(conn, leases.cacheable(id.pid, id.node)?)?;
    // The target sets the guest's clock from the image, which still has the time of the point.
    std::thread::sleep(image.arrived(Moment::now(0)));
    image.program.sent = Moment::now(0);
    sender.send_saved(conn, &image, &memory)?;
    let to = (peer_address(conn)?, image.program.stub);
    Ok(source::hand_over(
        conn,
        &mut Vec::from_iter(&mut deputies),
        to,
        sender.toll(start),
    )?
    .0)
}

/// Unmaps the files that the deputy has mapped since the point, and gives the others the names that
/// they have at home.
fn match_files(pid: i32, vmas: &mut [Area], deputy: &mut Deputy) -> io::Result<()> {
    let maps_file = |it: &Area| it.is_program() && it.file.is_some();
    let at_home = areas::areas(pid)?;
    for (start, end) in minus(
        &extent(&at_home, maps_file),
        &extent(vmas, |it| it.file.is_some()),
    ) {
        deputy.call(abi::SYS_MUNMAP, [start, end - start, 0, 0, 0, 0])?;
    }
    for vma in vmas
        .iter_mut()
        .filter(|it| maps_file(it) && !it.is_forwarded())
    {
        let same = at_home.get(at_home.partition_point(|it| it.end <= vma.start));
        let same = same
            .filter(|it| it.start <= vma.start)
            .and_then(|it| it.file.clone());
        let (same, file) = same
            .zip(vma.file.as_mut())
            .ok_or(RecoveryError::MissingMemory)?;
        *file = FileArea {
            offset: file.offset,
            ..same
        };
    }
    Ok(())
}

fn extent(vmas: &[Area], test: impl Fn(&Area) -> bool) -> Vec<Range> {
    sorted(
        vmas.iter()
            .filter(|it| test(it))
            .map(|it| (it.start, it.end))
            .collect(),
    )
}
