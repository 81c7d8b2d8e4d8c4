//! Sends a process from a file to a node, as in an onward migration. Recovery and thawing use this.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use crate::home::mover::capture::process::Process;
use crate::home::mover::capture::shared::Views;
use crate::home::mover::depart::{offer, peer_address};
use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::image::format::areas;
use crate::image::format::ranges::{Range, common, minus, sorted};
use crate::image::transfer::copier::changes::SavedPages;
use crate::image::transfer::copier::is_anonymous;
use crate::image::{Area, FileArea, Meta, Moment};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::mirror::mirrored_all;
use crate::migrate::inherited;
use crate::migrate::outgoing::{Late, Outgoing};
use crate::migrate::source;
use crate::sys::abi;
use crate::wire::client::Client;
use crate::wire::control::Figures;
use crate::wire::extension::Features;
use crate::wire::refusal::Refusal;

/// `at_home` is the part of `memory` that the deputies have. They must block all signals. `on_offer` gets the
/// features of the target, when the mapped files have been leased.
pub(super) fn send_saved(
    process: &Process,
    mut image: Meta,
    (memory, at_home): (&dyn SavedPages, &[Range]),
    deputies: &mut [Deputy],
    warden: &mut UnixStream,
    client: &mut Client,
    on_offer: impl FnOnce(Option<Features>) -> Result<(), Refusal>,
) -> Result<Figures, Refusal> {
    let (id, start, program) = (process.id()?, Instant::now(), &mut image.program);
    match_files(id.pid, &mut program.areas, &mut deputies[0])?;
    let (mut leases, mut leased) = (Views::default(), program.areas.clone());
    leases.lease(id.pid, &mut leased, warden)?;
    if leased != program.areas {
        return Err(Refusal::passing(MoverError::NoLease));
    }
    program.fit_state()?;
    deputies[0].set_actions(&mirrored_all(&program.actions, program.stub))?;
    image.journey.home_has = Some(common(at_home, &extent(&program.areas, is_anonymous)));

    let bytes = program
        .areas
        .iter()
        .filter(|it| !it.is_forwarded())
        .map(Area::len)
        .sum();
    let mut target = offer(
        process,
        (program.needs, bytes),
        process.job.survives,
        client,
    )?;
    let channels = deputies.iter().map(|it| it.channel_fd);
    inherited::check_channels(target.reply.features, channels)?;
    on_offer(target.reply.features)?;
    let (conn, mut sender) = (&mut target.conn, Outgoing::from_home(id.pid, None));
    sender.set_distant(conn, target.is_distant)?;
    sender.negotiate(conn, target.reply, target.route, Late::Never)?;
    sender.share_files(conn, leases.cacheable(id.pid, id.node)?)?;
    // The target sets the guest's clock from the image, which still has the time of its capture.
    std::thread::sleep(image.arrived(Moment::now(0)));
    image.program.sent = Moment::now(0);
    sender.send_saved(conn, &image, memory)?;
    let to = (peer_address(conn)?, image.program.stub);
    stubs::set_lost(id.pid, to.1, to.0)?;
    Ok(source::hand_over(conn, &mut Vec::from_iter(deputies), to, sender.toll(start))?.0)
}

/// Unmaps the files that the deputy has mapped since the capture, and gives the others the names that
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
            .ok_or(MoverError::MissingMapping)?;
        *file = FileArea {
            offset: file.offset,
            ..same
        };
    }
    Ok(())
}

pub(super) fn extent(vmas: &[Area], test: impl Fn(&Area) -> bool) -> Vec<Range> {
    sorted(
        vmas.iter()
            .filter(|it| test(it))
            .map(|it| (it.start, it.end))
            .collect(),
    )
}
