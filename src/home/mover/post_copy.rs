//! Memory that is still to follow a process (late memory), of which the first source is gone: what home has kept is sent instead.

use std::io;
use std::net::TcpStream;

use crate::cache::open_files;
use crate::cache::protocol::OPEN_FILES;
use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::image::format::areas::TASK_END;
use crate::image::format::error::InvalidImage;
use crate::image::format::ranges::{self, Range};
use crate::image::transfer::demand_paging;
use crate::image::transfer::push;
use crate::migrate::limit_silence;
use crate::migrate::route::Delivery;
use crate::migrate::source::FRAME_LIMIT;
use crate::sys::pagemap::PAGE;
use crate::wire::frame::read_frame;

/// Sends what the host of process `pid` asks for: a list of ranges, or after an empty one what it needs of files from time to time. If
/// that fails the host asks another time.
pub fn follow(pid: i32, conn: TcpStream) {
    match try_follow(pid, conn) {
        Ok(bytes) => log::info!("process {pid}: sent {bytes} bytes of memory or mapped files"),
        Err(error) => log::warn!("process {pid}: post-copy failed: {error}"),
    }
}

fn try_follow(pid: i32, mut conn: TcpStream) -> io::Result<u64> {
    limit_silence(&conn)?;
    if !stubs::is_deputy(pid)? {
        return Err(MoverError::AlreadyAtHome.into());
    }
    let wanted: Vec<Range> = read_frame(&mut conn, FRAME_LIMIT)?;
    if wanted.is_empty() {
        return demand_paging::serve(pid, &conn);
    }
    if wanted == OPEN_FILES {
        let delivery: Delivery = read_frame(&mut conn, FRAME_LIMIT)?;
        return Ok(open_files::serve(pid, &conn, delivery.compression())?);
    }
    if !are_pages(&wanted) {
        return Err(InvalidImage::InvalidRanges.into());
    }
    push::push(pid, &wanted, &conn, false)?;
    Ok(ranges::total(&wanted))
}

/// Whether these are pages of a process, in ascending order.
fn are_pages(list: &[Range]) -> bool {
    let mut last = 0;
    list.iter().all(|(start, end)| {
        let ascends = last <= *start && start < end && *end <= TASK_END;
        last = *end;
        ascends && start.is_multiple_of(PAGE) && end.is_multiple_of(PAGE)
    })
}
