//! Lets a rewound process run at home, as after a return.

use std::io;
use std::os::unix::net::UnixStream;

use super::rewind::Rewound;
use super::signals::{self, Recipient};
use crate::home::mover::restore::arrival::{Arrival, Vdso};
use crate::home::mover::return_home::report_return;
use crate::home::mover::send_saved::extent;
use crate::image::format::calls::Calls;
use crate::image::format::ranges::common;
use crate::image::transfer::copier::is_anonymous;
use crate::image::{Kind, Moment, OwnFile};
use crate::migrate::deputy::Deputy;
use crate::sys::{abi, own_text};

/// Fails with `OutOfMemory` if the process does not fit.
pub(super) fn at_home(pid: i32, rewound: Rewound, warden: &mut UnixStream) -> io::Result<()> {
    let Rewound {
        mut image,
        memory,
        mut deputies,
        ..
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
    let at_home = [file.read, own_text::behind(file.read)].map(|it| it as i64);
    if file.read > 0
        && !file.text.is_empty()
        && at_home.contains(&deputy.raw_call(abi::SYS_LSEEK, seek(0, abi::SEEK_CUR))?)
    {
        let real = deputy.read_all(file.fd)?.unwrap_or_default();
        let offset = own_text::same_place(&file.text, file.read, &real);
        deputy.raw_call(abi::SYS_LSEEK, seek(offset, abi::SEEK_SET))?;
    }
    Ok(())
}
