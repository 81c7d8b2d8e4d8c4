//! A checkpoint of several processes, on its way into its file and out of it. The file is one, and each process has its pages in it.

use std::fs::File;
use std::io::{self, Read, Write};

use super::catalogue::Catalogue;
use super::{Tree, contents};
use crate::home::checkpoint::saved::job::JobRecord;
use crate::home::checkpoint::saved::parts::{
    self, Reader, damaged, needed, read_text, settle, write_text,
};
use crate::image::Program;
use crate::image::store::page_file::Table;
use crate::image::store::page_file::growing::Growing;
use crate::image::store::page_file::put::{Inlet, Intake};
use crate::image::store::page_file::take::{Files, Outlet};
use crate::image::store::{self, Aim};

const END: &str = "trailer";

pub struct Record {
    file: Growing,
    /// Where the contents of files begin.
    contents: u64,
    pub(crate) job: JobRecord,
}

impl Record {
    /// Begins one in an empty file.
    ///
    /// # Errors
    ///
    /// Those of the file, as for all that follows.
    pub fn begin(file: &File) -> io::Result<Record> {
        let mut file = Growing::new(file)?;
        file.write_all(store::SAVED_TREE)?;
        file.align()?;
        Ok(Record {
            file,
            contents: 0,
            job: JobRecord::default(),
        })
    }

    /// Where memory goes that is sent to one of them.
    pub fn memory<'m>(&'m mut self, of: &'m mut Intake) -> Inlet<'m> {
        of.through(&mut self.file)
    }

    /// From now on so many bytes may wait in memory until they are in the file. `soon`: as many are about to come.
    pub fn hold(&mut self, room: u64, soon: u64) {
        self.file.hold(room as usize, soon as usize);
    }

    /// All memory has come. What is open follows, as they could change it when they run.
    pub fn add_contents(&mut self, catalogue: &Catalogue<'_>) -> io::Result<()> {
        self.contents = self.file.end();
        let mut writer = store::Writer::new(&mut self.file, store::SAVED_TREE, Aim::Haste)?;
        catalogue.write(&mut writer)?;
        writer.finish()
    }

    /// Writes what has waited, and the rest: an image and its memory for each that lives. `earlier`: a file of which that may have something, and what
    /// gives it a name if it is needed from now on.
    pub fn finish(
        mut self,
        tree: &mut Tree,
        programs: &mut [(Program, Intake)],
        earlier: Option<(&File, impl FnOnce(&File) -> io::Result<String>)>,
    ) -> io::Result<()> {
        if let Some((earlier, keep)) = earlier {
            let tables = programs.iter_mut().map(|(_, memory)| &mut memory.table);
            let mut tables: Vec<&mut Table> = tables.collect();
            tree.earlier = settle(&mut self.file, &mut tables, earlier, keep)?;
        }
        let at = self.file.end();
        let mut writer = store::Writer::new(&mut self.file, store::SAVED_TREE, Aim::Haste)?;
        write_text(&mut writer, tree)?;
        writer.write_all(&self.contents.to_le_bytes())?;
        for (program, memory) in programs.iter() {
            write_text(&mut writer, program)?;
            memory.table.write(&mut writer)?;
        }
        write_text(&mut writer, &self.job)?;
        writer.finish()?;
        self.file.write_all(&at.to_le_bytes())?;
        self.file.write_all(store::SAVED_TREE)?;
        self.file.settle()
    }
}

/// One that is read.
pub struct SavedTree {
    pub tree: Tree,
    /// Of each that lives: its image, and where its memory is.
    pub programs: Vec<(Program, Table)>,
    pub(crate) job: JobRecord,
    contents: u64,
    file: File,
}

impl SavedTree {
    /// # Errors
    ///
    /// In words, when it is damaged.
    pub fn open(mut file: File) -> io::Result<SavedTree> {
        let (tree, mut text) = read_outline(&mut file)?;
        let mut contents = [0; 8];
        text.read_exact(&mut contents)
            .map_err(|error| damaged(&error, END))?;
        let mut programs = Vec::new();
        for member in tree.living() {
            let of = |error: io::Error| damaged(&error, &format!("process {}", member.pid));
            let program: Program = read_text(&mut text).map_err(of)?;
            program.check().map_err(of)?;
            let table = Table::read(&mut text).map_err(of)?.divided(&program.areas);
            programs.push((program, table));
        }
        let saved = SavedTree {
            tree,
            programs,
            job: JobRecord::read(&mut text)?,
            contents: u64::from_le_bytes(contents),
            file,
        };
        match saved.can_be() {
            true => Ok(saved),
            false => Err(damaged(&io::ErrorKind::InvalidData.into(), "process list")),
        }
    }

    /// Whether its parts fit together.
    fn can_be(&self) -> bool {
        let Tree {
            members,
            things,
            opened,
            ..
        } = &self.tree;
        let whole = |member: &super::Member| {
            let descriptors = member.descriptors.iter();
            member.pid > 1
                && descriptors
                    .into_iter()
                    .all(|it| it.fd >= 0 && it.opened < opened.len())
                && member
                    .views
                    .iter()
                    .all(|view| view.thing < things.len() && view.start < view.end)
        };
        let own =
            |(_, table): &(Program, Table)| self.tree.earlier.is_some() || !table.needs_earlier();
        members.first().is_some_and(|first| first.ended.is_none())
            && members.iter().all(whole)
            && opened.iter().all(|opened| opened.thing < things.len())
            && self.programs.iter().all(own)
    }

    /// What it has of files, pipes and shared memory, as [`contents::read`] gives it.
    ///
    /// # Errors
    ///
    /// Those of `take`, and when it is damaged.
    pub fn contents(
        &self,
        take: impl FnMut(usize, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let of = |error: io::Error| damaged(&error, "file contents section");
        let mut from = reader(&self.file, self.contents).map_err(of)?;
        contents::read(&self.tree.things, &mut from, take).map_err(of)
    }

    /// Reads all of it, to see whether it is whole.
    ///
    /// # Errors
    ///
    /// When it is not.
    pub fn check(&self) -> io::Result<()> {
        self.contents(|_, _, _| Ok(()))?;
        for (at, member) in self.tree.living().enumerate() {
            let of = |error: io::Error| {
                damaged(&error, &format!("memory section of process {}", member.pid))
            };
            self.memory(at)?.check().map_err(of)?;
        }
        Ok(())
    }

    /// The memory of one of them, by its number among the programs.
    ///
    /// # Errors
    ///
    /// Those of the file.
    pub fn memory(&self, at: usize) -> io::Result<Outlet> {
        let own = self.file.try_clone()?;
        let earlier = match &self.tree.earlier {
            Some(name) => Some((name.clone(), needed(&self.file, name)?)),
            None => None,
        };
        Ok(Outlet::new(&self.programs[at].1, Files { own, earlier }))
    }
}

/// The first section of the main stream, and the rest of that.
pub(crate) fn read_outline(file: &mut File) -> io::Result<(Tree, Reader)> {
    let at = parts::end_of(file, store::SAVED_TREE).map_err(|error| damaged(&error, END))?;
    let mut text = reader(file, at).map_err(|error| damaged(&error, END))?;
    let tree = read_text(&mut text).map_err(|error| damaged(&error, "process list"))?;
    Ok((tree, text))
}

fn reader(file: &File, at: u64) -> io::Result<Reader> {
    parts::reader(file, at, store::SAVED_TREE)
}
