//! A checkpoint on its way into its file: memory first, while the process runs on and at last while it stands still; then contents of unlinked files;
//! and when it runs on again, what the file says of all that.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

use crate::home::checkpoint::saved::Head;
use crate::home::checkpoint::saved::job::JobRecord;
use crate::home::checkpoint::saved::parts::{settle, write_text};
use crate::image::Program;
use crate::image::store::page_file::growing::Growing;
use crate::image::store::page_file::put::{Earlier, Intake};
use crate::image::store::{self, Aim};
use crate::sys::procfs;

pub struct Record {
    file: Growing,
    memory: Intake,
    /// Of which it may have something.
    earlier: Option<File>,
    /// Where contents of unlinked files begin; 0: there are none.
    unlinked: u64,
    pub(crate) job: JobRecord,
}

impl Record {
    /// Begins one in an empty file, which has of an earlier one what is the same.
    ///
    /// # Errors
    ///
    /// Those of the file, as for all that follows.
    pub fn begin(file: &File, earlier: Option<Earlier>) -> io::Result<Record> {
        let other = earlier.as_ref().map(|earlier| earlier.file.try_clone());
        let mut file = Growing::new(file)?;
        file.write_all(store::SAVED)?;
        file.align()?;
        Ok(Record {
            file,
            memory: Intake::new(earlier),
            earlier: other.transpose()?,
            unlinked: 0,
            job: JobRecord::default(),
        })
    }

    /// Where the memory goes, as a migration sends it.
    pub fn memory(&mut self) -> impl Write {
        self.memory.through(&mut self.file)
    }

    /// From now on so many bytes may wait in memory until they are in the file. `soon`: as many are about to come.
    pub fn hold(&mut self, room: u64, soon: u64) {
        self.file.hold(room as usize, soon as usize);
    }

    /// The process stands still soon, and nobody is to wait for the earlier file any more.
    pub fn share_no_more(&mut self) {
        self.memory.share_no_more();
    }

    /// All memory has come. Contents of unlinked and of private files follow, as the process could change them when it runs.
    pub fn add_unlinked(&mut self, head: &Head) -> io::Result<()> {
        self.memory.end_last();
        let unlinked = head.files.iter().map(|open| (open, open.parts()));
        let unlinked = unlinked.filter(|(_, parts)| parts.iter().any(|(_, len)| *len > 0));
        let mut unlinked = unlinked.peekable();
        if unlinked.peek().is_none() {
            return Ok(());
        }
        self.unlinked = self.file.end();
        let mut writer = store::Writer::new(&mut self.file, store::SAVED, Aim::Haste)?;
        let pid = procfs::living(head.pid);
        for (open, parts) in unlinked {
            let behind = || format!("/proc/{pid}/fd/{}", open.fd).into();
            let mut contents = File::open(open.source.clone().unwrap_or_else(behind))?;
            for (offset, len) in parts {
                contents.seek(SeekFrom::Start(offset))?;
                // What lies behind the end is zeros: it has become shorter just now.
                let padded = Read::by_ref(&mut contents).chain(io::repeat(0));
                io::copy(&mut padded.take(len), &mut writer)?;
            }
        }
        writer.finish()
    }

    /// Writes what has waited, and the rest. `keep` gives a name to the earlier file if it is needed from now on.
    pub fn finish(
        mut self,
        head: &mut Head,
        program: &Program,
        keep: impl FnOnce(&File) -> io::Result<String>,
    ) -> io::Result<()> {
        if let Some(earlier) = self.earlier.take() {
            let (file, table) = (&mut self.file, &mut self.memory.table);
            head.earlier = settle(file, &mut [table], &earlier, keep)?;
        }
        let file = &mut self.file;
        let at = file.end();
        let mut writer = store::Writer::new(&mut *file, store::SAVED, Aim::Haste)?;
        write_text(&mut writer, head)?;
        write_text(&mut writer, program)?;
        writer.write_all(&self.unlinked.to_le_bytes())?;
        self.memory.table.write(&mut writer)?;
        write_text(&mut writer, &self.job)?;
        writer.finish()?;
        file.write_all(&at.to_le_bytes())?;
        file.write_all(store::SAVED)?;
        file.settle()
    }
}
