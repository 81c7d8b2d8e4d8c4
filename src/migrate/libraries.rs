//! The source's side of the phase in which the target gets the mapped files into its cache.
//!
//! ```text
//! source                                      target
//! Offer with has_libraries               -->
//! Stage::Files, programs by name         -->
//!                                        <--  which of them it has or wants
//! `cache::protocol`, for the wanted ones <->
//! and those that were not named
//! ```
//!
//! The process runs meanwhile. A target without the extension answers as in `image::shelved`.

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};

use serde::{Deserialize, Serialize};

use crate::cache::content::Kind;
use crate::cache::provider::Provider;
use crate::image::transfer::cached_files::{self, Candidate, Has};
use crate::image::transfer::copier::Copier;
use crate::image::{Area, FileArea};
use crate::migrate::fault;
use crate::migrate::outgoing::Stage;
use crate::wire::extension::{Features, Incoming, Message};
use crate::wire::frame::{LIMIT, read_payload, write_frame};

/// Append variants only.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToSource {
    /// With the node's memory in bytes. A larger file is not worth a digest.
    Cached(Vec<Has>, u64),
}

impl Message for ToSource {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl ToSource {
    pub(crate) fn send(&self, conn: &mut impl Write) -> io::Result<()> {
        conn.write_all(&Features::EXTENSIONS.frame(self).unwrap_or_default())
    }
}

/// The files of a process that a cache can hold.
#[derive(Default)]
pub(crate) struct MappedFiles {
    programs: Vec<Candidate>,
    data: Vec<Candidate>,
    /// Each file at home, the inode of a guest's copy, and how far it is mapped.
    copies: Vec<(FileArea, u64, u64)>,
}

impl MappedFiles {
    pub(crate) fn at_home(
        pid: i32,
        areas: &[Area],
        home: Ipv4Addr,
        is_leased: impl Fn(&FileArea) -> bool,
    ) -> MappedFiles {
        MappedFiles {
            programs: cached_files::programs(pid, areas, home),
            data: cached_files::data(areas, home, is_leased),
            copies: Vec::new(),
        }
    }

    /// `areas` name the files at home, and `copies` gives the inode of each file's copy.
    pub(crate) fn of_guest(areas: &[Area], copies: Vec<(FileArea, u64)>) -> MappedFiles {
        let with_end =
            |(file, inode)| cached_files::mapped_to(&file, areas).map(|end| (file, inode, end));
        MappedFiles {
            copies: copies.into_iter().filter_map(with_end).collect(),
            ..MappedFiles::default()
        }
    }

    /// Tells `copier` which files the target has afterwards. Returns the bytes sent.
    pub(super) fn share(self, conn: &mut TcpStream, copier: &mut Copier) -> io::Result<u64> {
        if self.programs.is_empty() && self.data.is_empty() && self.copies.is_empty() {
            return Ok(0);
        }
        let named = Vec::from_iter(self.programs.iter().take(cached_files::MANY).cloned());
        write_frame(conn, &Stage::Files(named.clone()))?;
        let (mut answers, memory) = match Incoming::decode(&read_payload(conn, LIMIT)?)? {
            Incoming::Base(answers) => return copier.on_cached(conn, named, answers),
            Incoming::Extension(ToSource::Cached(answers, memory)) => (answers, memory),
        };
        answers.resize(self.programs.len() + self.data.len(), Has::Wants);
        let (mut provider, mut cached) = (Provider::new(conn, copier.compression()), Vec::new());
        let programs = self.programs.into_iter().map(|it| (it, Kind::Program));
        let data = self.data.into_iter().map(|it| (it, Kind::Data));
        for ((file, kind), answer) in programs.chain(data).zip(answers) {
            if answer == Has::Yes {
                cached.push(file);
            } else if answer == Has::Wants
                && file.end < memory
                && let Some(opened) = cached_files::open(&file.area)
            {
                provider.add_file(file, kind, opened);
            }
        }
        for (area, inode, end) in self.copies {
            provider.add_copy(area, inode, end);
        }
        fault::point("libraries.send")?;
        let (received, bytes) = provider.serve()?;
        cached.extend(received.into_iter().map(|it| Candidate {
            area: it.area,
            file: it.content.file,
            end: it.content.len,
        }));
        copier.set_cached(cached);
        Ok(bytes)
    }
}
