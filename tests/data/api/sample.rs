//! With `--cfg new` and `NEW` set, compare.py must report every item except `SAME`.

const NEW: bool = false;
pub const SAME: u32 = 1;
pub const NUMBER: u32 = 1 + NEW as u32;
pub const TEXT: &str = if NEW { "new" } else { "old" };
pub const TIME: std::time::Duration = std::time::Duration::from_secs(NUMBER as u64);

pub struct Flags;
impl Flags {
    pub const BIT: u8 = 1 << NUMBER;
}

pub enum Code {
    First = NUMBER as isize,
}

#[cfg_attr(new, non_exhaustive)]
pub enum Closed {
    #[cfg_attr(new, non_exhaustive)]
    Variant {},
}

#[cfg(not(new))]
pub trait Derived {}
#[cfg(new)]
pub trait Derived: Send {}

pub trait Bounded {
    #[cfg(not(new))]
    type Item;
    #[cfg(new)]
    type Item: Clone;
}

pub struct Items;
impl Iterator for Items {
    #[cfg(not(new))]
    type Item = u8;
    #[cfg(new)]
    type Item = u16;
    fn next(&mut self) -> Option<Self::Item> {
        None
    }
}
