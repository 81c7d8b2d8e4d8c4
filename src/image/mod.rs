//! A stopped process as data: what capture makes, what restore builds, what a migration sends and a checkpoint writes.

// Format: what an image holds, and how that is read from a process.
pub mod alarms;
pub mod areas;
pub mod attributes;
pub mod calls;
pub mod capture;
pub mod check;
pub mod clocks;
pub mod commons;
pub(crate) mod copies;
pub(crate) mod error;
pub(crate) mod forwarded;
pub mod frames;
pub mod marks;
mod meta;
pub mod pending;
mod program;
pub mod ranges;
pub mod standing;
pub mod vdso;
pub mod way_back;

// Transport: contents of memory on their way to a node or a file.
mod ahead;
pub mod copier;
pub mod depot;
pub mod digest;
pub mod eager;
mod executable;
pub mod fetch;
pub(crate) mod inherited;
mod late;
pub mod own;
mod pace;
pub mod pages;
pub mod pull;
pub mod push;
mod send;
pub mod shelved;
pub(crate) mod squeeze;
pub mod store;

// Building: a process is made from an image.
pub mod backing;
mod contents;
mod finish;
pub mod gadget;
mod gate;
mod kept;
pub mod layout;
mod owners;
pub mod relayout;
pub mod replace;
pub mod restore;
pub mod sandbox;
pub mod seed;
pub mod successor;
mod track;

pub use areas::{Area, FileArea, Kind};
pub use meta::{HomeId, Logbook, Meta, OwnFile, Seat};
pub use program::{MAX_THREADS, MmLayout, Moment, Program, Thread};

// Paths of earlier releases.
mod compat;
#[doc(hidden)]
pub use self::compat::{template, young};
#[doc(hidden)]
pub use crate::syscall::Resume;
