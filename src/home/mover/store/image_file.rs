//! Writes the image of a frozen process to the first directory that has space for it.

use std::fs::File;
use std::io::{self, Seek};

use crate::home::mover::store::directories::Places;
use crate::home::mover::store::size::Size;
use crate::image::Meta;
use crate::image::store::{self, Aim};
use crate::image::transfer::copier;
use crate::sys::filesystems::Filesystem;
use crate::sys::nameless;
use crate::wire::frame::write_frame;

/// Tries `first`, then a file in each further directory. Returns `None` if all are full.
pub(crate) fn write(
    image: &Meta,
    size: &Size,
    first: Option<File>,
    directories: &mut Places<'_>,
) -> io::Result<Option<File>> {
    let mut candidate = first;
    while let Some(file) = candidate {
        // The fastest encoding comes first, and the smallest last.
        for aim in size.ways(nameless::room(&file)) {
            match overwrite(&file, image, *aim) {
                Err(error) if is_full(&error) => {}
                result => return result.map(|()| Some(file)),
            }
        }
        candidate = directories.next().unwrap_or_else(|error| {
            log::info!("process {}: {error}", image.seat.home.pid);
            None
        });
    }
    Ok(None)
}

fn overwrite(mut file: &File, image: &Meta, aim: Aim) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    let mut writer = store::Writer::new(file, store::FROZEN, aim)?;
    write_frame(&mut writer, image)?;
    copier::send_own(image.seat.home.pid, image, &mut writer)?;
    writer.finish()?;
    // A network filesystem may report a quota only now.
    match Filesystem::of(file)?.is_local() {
        true => Ok(()),
        false => file.sync_data(),
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}
