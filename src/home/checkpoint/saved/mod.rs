//! A checkpoint (mosix-checkpoint(5)): all that a program needs to go on in another process, at any later time.
//!
//! Those of version 1 are one [`store`]: the [`Head`] and the image, both as text with the length in front; contents of unlinked files in the order of
//! the head; memory as [`pages`](crate::image::format::pages) has it, complete. Those of version 2 end with a store that has both texts, and tells where the
//! rest is ([`record`]): a store with contents of unlinked files, and the pages of a [`depot`].

pub mod data_files;
pub mod earlier;
pub mod files;
mod identity;
pub(crate) mod job;
pub(crate) mod messages;
pub mod notice;
pub mod omissions;
pub mod options;
mod parts;
pub mod private;
pub mod record;
pub mod relocation;
pub mod series;
pub mod stamp;
pub mod tree;
pub mod unfinished;

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::home::checkpoint::saved::data_files::DataFiles;
use crate::home::checkpoint::saved::files::OpenFile;
use crate::home::checkpoint::saved::job::JobRecord;
use crate::home::checkpoint::saved::parts::{
    PART, Reader, damaged, end_of, needed, read_text, reader,
};
use crate::home::checkpoint::saved::stamp::Stamps;
use crate::home::checkpoint::saved::tree::record::SavedTree;
use crate::home::interface::Settings;
use crate::image::Program;
use crate::image::format::alarms::Alarms;
use crate::image::format::home_attributes::Standing;
use crate::image::restore::replace::Besides;
use crate::image::store;
use crate::image::store::page_file::Table;
use crate::image::store::page_file::take::{Files, Outlet};
use crate::sys::abi;

pub use parts::{is_damaged, with_path};

const UNLINKED: &str = "unlinked files section";

/// What mosrun has to see to before the process can be what it was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Head {
    /// When it was taken, in seconds since 1970.
    pub taken: u64,
    pub pid: i32,
    /// In the order of the image. Signals that wait for the process are the first one's.
    pub threads: Vec<Besides>,
    /// The command line as it was then.
    pub command: String,
    pub directory: String,
    pub umask: u32,
    pub files: Vec<OpenFile>,
    pub settings: Settings,
    /// The file beside it that has the rest of its memory, if it needs one.
    pub earlier: Option<String>,
    /// Signals that it is to get after a time.
    pub alarms: Alarms,
    pub standing: Standing,
    /// Its private directories (`mosrun -X`).
    pub private: Vec<String>,
    /// Whether the working directory is among its private files.
    pub directory_is_private: bool,
    /// The state of the regular files that a restart reopens.
    pub stamps: Stamps,
    pub omissions: omissions::Omissions,
    /// The process had children, which are not in the checkpoint. Only earlier versions set this.
    pub had_children: bool,
}

impl Head {
    pub fn data_files(&self) -> DataFiles {
        DataFiles::of_process(&self.files, &self.directory, &self.private)
    }
}

/// A checkpoint that is being read, up to what a method gives.
pub struct Saved {
    pub head: Head,
    pub program: Program,
    pub(crate) job: JobRecord,
    rest: Body,
}

/// A checkpoint of one process, or of several.
pub enum Checkpoint {
    One(Box<Saved>),
    Tree(Box<SavedTree>),
}

/// A later checkpoint of a job compares greater.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age {
    /// In seconds since 1970.
    taken: u64,
    number: u32,
    /// The job's name for its checkpoints.
    pub name: Option<String>,
}

fn is_tree(file: &File) -> bool {
    let mut version = [0; 8];
    file.read_exact_at(&mut version, 0).is_ok() && version == *store::SAVED_TREE
}

impl Checkpoint {
    /// # Errors
    ///
    /// As [`Saved::open`].
    pub fn open(file: File) -> io::Result<Checkpoint> {
        match is_tree(&file) {
            true => SavedTree::open(file).map(|tree| Checkpoint::Tree(Box::new(tree))),
            false => Saved::open(file).map(|saved| Checkpoint::One(Box::new(saved))),
        }
    }

    /// Reads only as much as is needed to order the checkpoints of a job.
    pub(crate) fn age(mut file: File) -> io::Result<Age> {
        let (taken, settings) = match is_tree(&file) {
            true => {
                let (tree, _) = tree::record::read_outline(&mut file)?;
                let first = tree.members.into_iter().next().unwrap_or_default();
                (tree.taken, first.settings)
            }
            false => Saved::open(file).map(|it| (it.head.taken, it.head.settings))?,
        };
        Ok(Age {
            taken,
            number: settings.checkpoints,
            name: settings.checkpoint_file,
        })
    }

    pub(crate) fn job(&self) -> &JobRecord {
        match self {
            Checkpoint::One(saved) => &saved.job,
            Checkpoint::Tree(saved) => &saved.job,
        }
    }

    pub(crate) fn programs(&self) -> Vec<&Program> {
        match self {
            Checkpoint::One(saved) => vec![&saved.program],
            Checkpoint::Tree(saved) => saved.programs.iter().map(|it| &it.0).collect(),
        }
    }

    /// The name under which the restarted job will save its checkpoints, if it was given one.
    pub(crate) fn series(&self) -> Option<String> {
        let (settings, directory) = match self {
            Checkpoint::One(saved) => (&saved.head.settings, &saved.head.directory),
            Checkpoint::Tree(saved) => {
                let first = &saved.tree.members[0];
                (&first.settings, &first.directory)
            }
        };
        let name = std::path::Path::new(directory).join(settings.checkpoint_file.as_ref()?);
        Some(name.to_string_lossy().into_owned())
    }

    /// The files that a restart reopens, and their state when it was taken.
    pub(crate) fn data_files(&self) -> (DataFiles, &Stamps) {
        match self {
            Checkpoint::One(saved) => (saved.head.data_files(), &saved.head.stamps),
            Checkpoint::Tree(saved) => (DataFiles::of_tree(&saved.tree), &saved.tree.stamps),
        }
    }

    /// Describes the state that a restart will not restore.
    pub fn warnings(&self) -> Vec<String> {
        let Saved { head, program, .. } = match self {
            Checkpoint::One(saved) => &**saved,
            Checkpoint::Tree(saved) => return saved.tree.omissions.warnings().collect(),
        };
        // The oldest checkpoints record neither the executable nor whether there were children.
        let mut calls = program.threads.iter().filter_map(|it| it.interrupted);
        let waited = head.standing.executable.is_none()
            && calls.any(|(nr, _)| matches!(nr, abi::SYS_WAIT4 | abi::SYS_WAITID));
        let children = (head.had_children || waited).then(|| notice::omitted_children(head.pid));
        head.omissions.warnings().chain(children).collect()
    }

    /// Verifies all checksums, including those of the pages in an earlier checkpoint.
    ///
    /// # Errors
    ///
    /// If a file is damaged, missing or unreadable.
    pub fn verify(self) -> io::Result<()> {
        match self {
            Checkpoint::One(saved) => saved.verify(),
            Checkpoint::Tree(saved) => saved.check(),
        }
    }
}

/// What is not text.
enum Body {
    /// It follows: version 1.
    Behind(Reader),
    Apart {
        /// Contents of unlinked files, if there are any.
        unlinked: Option<Reader>,
        table: Table,
        file: File,
    },
}

impl Saved {
    /// Reads one from its beginning, wherever the file has been read to.
    ///
    /// # Errors
    ///
    /// In words, when it is none, or damaged.
    pub fn open(mut file: File) -> io::Result<Saved> {
        const NONE: &str = "not a checkpoint, or written by a later release of mos";
        let none = || io::Error::new(io::ErrorKind::InvalidData, NONE);
        let mut version = [0; 8];
        match file.rewind().and_then(|()| file.read_exact(&mut version)) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(none()),
            read => read?,
        }
        let (what, begins) = match &version {
            store::SAVED_1 => (store::SAVED_1, 0),
            store::SAVED => {
                let text =
                    end_of(&mut file, store::SAVED).map_err(|error| damaged(&error, "trailer"))?;
                (store::SAVED, text)
            }
            _ => return Err(none()),
        };
        let mut rest = reader(&file, begins, what).map_err(|error| damaged(&error, "trailer"))?;
        let head = read_text(&mut rest).map_err(|error| damaged(&error, "file list"))?;
        let program: Program =
            read_text(&mut rest).map_err(|error| damaged(&error, "register section"))?;
        program
            .check()
            .map_err(|error| damaged(&error, "register section"))?;
        if what == store::SAVED_1 {
            let rest = Body::Behind(rest);
            return Ok(Saved {
                head,
                program,
                job: JobRecord::default(),
                rest,
            });
        }
        let mut unlinked = [0; 8];
        let table = rest
            .read_exact(&mut unlinked)
            .and_then(|()| Table::read(&mut rest));
        let table = table.map_err(|error| damaged(&error, "memory table"))?;
        let (table, job) = (table.divided(&program.areas), JobRecord::read(&mut rest)?);
        let unlinked = match u64::from_le_bytes(unlinked) {
            0 => None,
            at => Some(reader(&file, at, what).map_err(|error| damaged(&error, UNLINKED))?),
        };
        let rest = Body::Apart {
            unlinked,
            table,
            file,
        };
        Ok(Saved {
            head,
            program,
            job,
            rest,
        })
    }

    /// Contents of these files, which come in pieces, each with its descriptor's number and the offset there.
    ///
    /// # Errors
    ///
    /// Those of `take`, and when the checkpoint is damaged.
    pub fn contents(
        &mut self,
        mut take: impl FnMut(i32, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let from = match &mut self.rest {
            Body::Behind(rest) => rest,
            Body::Apart {
                unlinked: Some(rest),
                ..
            } => rest,
            Body::Apart { unlinked: None, .. } => return Ok(()),
        };
        let mut part = vec![0; PART];
        let files = self.head.files.iter();
        for (fd, (mut at, len)) in
            files.flat_map(|open| open.parts().into_iter().map(|part| (open.fd, part)))
        {
            let end = at.saturating_add(len);
            while at < end {
                let part = &mut part[..(end - at).min(PART as u64) as usize];
                from.read_exact(part)
                    .map_err(|error| damaged(&error, UNLINKED))?;
                take(fd, at, part)?;
                at += part.len() as u64;
            }
        }
        Ok(())
    }

    /// The memory. The contents of files have not been read from this.
    ///
    /// # Errors
    ///
    /// Those of an earlier checkpoint that it needs.
    pub fn memory(mut self) -> io::Result<Box<dyn Read + Send>> {
        if let Body::Behind(_) = self.rest {
            self.contents(|_, _, _| Ok(()))?;
        }
        Ok(match self.rest {
            Body::Behind(rest) => Box::new(Memory(rest)),
            Body::Apart { table, file, .. } => Box::new(Memory(outlet(&self.head, &table, file)?)),
        })
    }

    fn verify(mut self) -> io::Result<()> {
        self.contents(|_, _, _| Ok(()))?;
        let verified = match self.rest {
            Body::Behind(mut rest) => io::copy(&mut rest, &mut io::sink()).map(drop),
            Body::Apart { table, file, .. } => outlet(&self.head, &table, file)?.check(),
        };
        verified.map_err(|error| damaged(&error, "memory section"))
    }

    /// Where its memory is; `None`: it has no table of that.
    fn table(self) -> Option<Table> {
        match self.rest {
            Body::Behind(_) => None,
            Body::Apart { table, .. } => Some(table),
        }
    }
}

/// Says what it is that is damaged.
struct Memory<R>(R);

impl<R: Read> Read for Memory<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(bytes);
        read.map_err(|error| damaged(&error, "memory section"))
    }
}

fn outlet(head: &Head, table: &Table, own: File) -> io::Result<Outlet> {
    let earlier = match &head.earlier {
        Some(name) => Some((name.clone(), needed(&own, name)?)),
        None => None,
    };
    Ok(Outlet::new(table, Files { own, earlier }))
}
