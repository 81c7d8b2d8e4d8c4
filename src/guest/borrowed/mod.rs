//! What a guest has of private files (`mosrun -X`): [`crate::guest::private`] says what is done with it.

pub mod store;

use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::time::Instant;

use store::Store;

/// A file whose contents are here.
#[derive(Debug)]
pub struct Borrowed {
    pub here: File,
    /// Its device at home.
    pub dev: u64,
    /// A descriptor at home by which home has them again, whatever the program does with its own.
    pub handle: i32,
    /// How long home takes it for, and for how many bytes it has space.
    pub told: u64,
    pub reserved: u64,
    pub changed: bool,
}

/// A descriptor of the guest's.
#[derive(Clone, Debug)]
pub struct Open {
    /// Which file: its inode at home.
    pub inode: u64,
    /// The same open file as the guest's.
    pub here: Arc<File>,
    pub appends: bool,
    /// Other descriptors have the same position.
    pub shared: bool,
}

/// What a guest has of private files.
#[derive(Debug, Default)]
pub struct Private {
    /// Its tree has some.
    pub are_there: bool,
    /// By their inodes at home.
    pub files: HashMap<u64, Borrowed>,

    /// Nothing is borrowed until then.
    pub rests_until: Option<Instant>,
    pub store: Option<Store>,
    /// So many files may be closed before it is looked which of them have been removed.
    pub patience: usize,
}

impl Private {
    pub fn new(are_there: bool) -> Private {
        Private {
            are_there,
            ..Private::default()
        }
    }

    /// For how many bytes home has space.
    pub fn reserved(&self) -> u64 {
        self.files.values().map(|file| file.reserved).sum()
    }
}
