//! A process as data, and the parts from which migration, freezing and checkpoints are built.
//!
//! | directory | job |
//! |---|---|
//! | `format` | defines what an image holds |
//! | `capture` | reads a stopped process, and decides whether it can migrate |
//! | `transfer` | sends the pages that a receiver lacks |
//! | `restore` | builds a process from an image |
//! | `store` | keeps an image in a file |
//!
//! Each imports only those above it.

pub mod capture;
pub(crate) mod format;
pub mod restore;
pub mod store;
pub(crate) mod transfer;

pub use format::areas::{Area, FileArea, Kind};
pub use format::meta::{HomeId, Logbook, Meta, OwnFile, Seat};
pub use format::program::{MAX_THREADS, MmLayout, Moment, Program, Thread};

// Paths of earlier releases.
#[doc(hidden)]
pub use self::restore::compat::{template, young};
#[doc(hidden)]
pub use crate::syscall::Resume;

moved_modules! {
    alarms => format::alarms,
    areas => format::areas,
    attributes => format::attributes,
    backing => restore::backing,
    calls => format::calls,
    check => capture::check,
    clocks => format::clocks,
    commons => format::shared_anonymous,
    copier => transfer::copier,
    depot => store::page_file,
    digest => format::digest,
    eager => transfer::eager,
    fetch => transfer::demand_paging,
    frames => format::signal_frames,
    gadget => format::gadget,
    layout => transfer::layout,
    marks => format::vma_flags,
    own => transfer::deputy_pages,
    pages => format::pages,
    pending => format::pending_signals,
    pull => transfer::pull,
    push => transfer::push,
    ranges => format::ranges,
    relayout => restore::relayout,
    replace => restore::replace,
    sandbox => restore::sandbox,
    seed => restore::seed,
    shelved => transfer::cached_files,
    standing => format::home_attributes,
    successor => restore::successor,
    vdso => format::vdso,
    way_back => format::rollback,
}
