//! A mover's service for a remote process that maps a file: offers what its deputy has open.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::cache::Error;
use crate::cache::content::Kind;
use crate::cache::protocol::OpenFile;
use crate::cache::provider::Provider;
use crate::cache::stream::Squeeze;
use crate::image::FileArea;
use crate::image::capture::copies;
use crate::image::transfer::cached_files::{self, Candidate};
use crate::sys::{openers, procfs, socket, unseen};
use crate::wire::frame::{LIMIT, read_frame};

/// Runs until the host closes the connection. Returns the bytes sent.
pub(crate) fn serve(
    pid: i32,
    mut conn: &TcpStream,
    mut squeeze: Option<Squeeze>,
) -> Result<u64, Error> {
    socket::keep_little(conn)?;
    let mut bytes = 0;
    loop {
        let wanted = match read_frame(&mut conn, LIMIT) {
            // A host that is blocked cannot close an idle connection.
            Err(it) if matches!(it.kind(), ErrorKind::UnexpectedEof | ErrorKind::WouldBlock) => {
                return Ok(bytes);
            }
            result => result?,
        };
        let mut provider = Provider::new(conn, squeeze.as_mut());
        if let Some((mapped, kind, opened)) = open(pid, wanted) {
            provider.add_file(mapped, kind, opened);
        }
        bytes += provider.serve()?.1;
    }
}

fn open(pid: i32, wanted: OpenFile) -> Option<(Candidate, Kind, File)> {
    let OpenFile { fd, file, end, .. } = wanted;
    let link = PathBuf::from(procfs::fd_path(pid, fd));
    fs::metadata(&link).ok().filter(|it| it.is_file())?;
    let path = procfs::descriptor(pid, fd).ok()?;
    let opened = match openers::is_of_system(path.as_ref()) {
        true => unseen::open_plainly(&link).ok()?,
        false => unseen::open(&link).ok()?,
    };
    let mut start = [0; 32];
    opened.read_exact_at(&mut start, 0).ok()?;
    let is_program = wanted.may_be_program
        && (cached_files::is_built(&start) || copies::is_runtime_data(&path))
        && cached_files::is_past(&file, cached_files::now());
    let kind = match is_program {
        true => Kind::Program,
        false => wanted.may_be_data.then_some(Kind::Data)?,
    };
    let area = FileArea {
        path,
        ..FileArea::default()
    };
    Some((Candidate { area, file, end }, kind, opened))
}
