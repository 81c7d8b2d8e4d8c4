//! The earlier checkpoint from which a later one of the same process has what is the same.
//!
//! That is the one before it if that is complete by itself, else the one that this needs: so none needs more than one.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::home::checkpoint::saved::Saved;
use crate::home::checkpoint::saved::tree::record::SavedTree;
use crate::image::store::page_file::Table;
use crate::image::store::page_file::put::Earlier;
use crate::sys::unix;

const ALL_WRITE: u32 = 0o222;

/// The one that a checkpoint after the one at `path` can have something of, and where it is. `None`: there is none of this version, or others
/// can change it.
pub fn find(path: &Path) -> Option<(Earlier, PathBuf)> {
    let (saved, file) = open(path)?;
    let (needs, table) = (saved.head.earlier.clone(), saved.table()?);
    let Some(name) = needs else {
        return Some((Earlier { file, table }, path.to_owned()));
    };
    let path = path.with_file_name(Path::new(&name).file_name()?);
    let (saved, file) = open(&path)?;
    let table = saved.table().filter(|table| !table.needs_earlier())?;
    Some((Earlier { file, table }, path))
}

fn open(path: &Path) -> Option<(Saved, File)> {
    let file = safe(path)?;
    let saved = Saved::open(file.try_clone().ok()?).ok()?;
    Some((saved, file))
}

/// The file there, if nobody else can change it.
fn safe(path: &Path) -> Option<File> {
    let file = File::open(path).ok()?;
    let facts = file.metadata().ok()?;
    let safe = facts.is_file() && facts.uid() == unix::euid() && facts.mode() & ALL_WRITE == 0;
    safe.then_some(file)
}

/// The same for processes that are saved together.
pub struct Former {
    pub file: File,
    pub path: PathBuf,
    /// Where the memory of each was, by its number.
    tables: BTreeMap<i32, Table>,
}

impl Former {
    /// As [`find`].
    pub fn find(path: &Path) -> Option<Former> {
        let (saved, file) = open_tree(path)?;
        let Some(name) = saved.tree.earlier.clone() else {
            return Some(Former::of(saved, file, path));
        };
        let path = path.with_file_name(Path::new(&name).file_name()?);
        let (saved, file) = open_tree(&path)?;
        (saved.tree.earlier.is_none()).then(|| Former::of(saved, file, &path))
    }

    fn of(saved: SavedTree, file: File, path: &Path) -> Former {
        let pids: Vec<i32> = saved.tree.living().map(|member| member.pid).collect();
        let tables = saved.programs.into_iter().map(|(_, table)| table);
        Former {
            file,
            path: path.to_owned(),
            tables: pids.into_iter().zip(tables).collect(),
        }
    }

    /// What there is of one of them.
    pub fn of_process(&mut self, pid: i32) -> Option<Earlier> {
        let (table, file) = (self.tables.remove(&pid)?, self.file.try_clone().ok()?);
        Some(Earlier { file, table })
    }
}

fn open_tree(path: &Path) -> Option<(SavedTree, File)> {
    let file = safe(path)?;
    let saved = SavedTree::open(file.try_clone().ok()?).ok()?;
    Some((saved, file))
}
