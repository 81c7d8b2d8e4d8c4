//! The host of a process that came from elsewhere: builds the guest, serves its calls, moves it on.
//!
//! A host has one guest, and those that this one makes; each is served by a thread of the host. Where one has ended, another program of its home can
//! begin. A [`process::Guest`] has threads, each in one [`thread::Phase`], a table of `descriptors` and a `journey`. What all guests of a host share is
//! the `machine`.

pub mod actions;
pub mod arrive;
mod aside;
mod borrowed;
mod both;
mod bypass;
mod calls;
pub mod channel;
mod closes;
mod contents;
pub mod ctl;
mod descriptors;
pub mod desk;
mod facts;
mod fd_reserve;
mod files;
pub mod filter;
mod fork;
mod heard;
mod heirs;
mod home_copy;
#[allow(unused)]
pub mod host;
mod host_loop;
mod inbox;
mod informed;
mod interrupted;
mod journey;
mod lag;
mod lanes;
pub mod late;
pub mod leave;
mod legacy;
pub mod live;
mod locks;
mod lookout;
mod looks;
mod lookups;
mod machine;
mod mail;
pub mod maps;
pub mod marks;
mod memory;
mod mutex;
mod names;
mod newborn;
mod openings;
mod opens;
mod orders;
mod own_reads;
mod post;
mod private;
pub mod process;
mod program;
mod readahead;
mod reads;
mod serve;
mod shelf;
mod shortcut;
pub mod signals;
pub mod sleep;
mod step;
pub mod stop;
pub mod successors;
mod system_time;
mod template;
pub mod thread;
pub mod threads;
mod told;
mod traffic;
mod trail;
mod usage;
mod vacant;
pub mod wait;
mod way_back;
pub mod weight;
mod writes;
mod young;

#[allow(unused)]
mod control;

#[allow(unused)]
mod task;

#[allow(unused)]
mod signal;

#[allow(unused)]
mod forward;

#[allow(unused)]
mod rollback;

#[allow(unused)]
mod attributes;

#[allow(unused)]
mod cputime;

#[allow(unused)]
mod mm;

#[allow(unused)]
mod fs;

#[allow(unused)]
mod fastpath;

#[allow(unused)]
mod ipc;
