//! Sends the pages that a receiver lacks. [`copier`] drives pre-copy, and [`push`] and [`pull`]
//! post-copy.

pub(crate) mod cached_files;
pub(crate) mod compression;
pub(crate) mod copier;
pub(crate) mod demand_paging;
pub(crate) mod deputy_pages;
pub(crate) mod eager;
pub(crate) mod inherited;
pub(crate) mod layout;
pub(super) mod missing_pages;
pub(crate) mod pull;
pub(crate) mod push;
pub(super) mod send;
