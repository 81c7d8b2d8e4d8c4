//! Checks of the source tree and the man pages.

#[path = "../support/mod.rs"]
mod support;

mod advice;
mod bench;
mod imports;
mod layering;
mod man_pages;
mod release;
mod sources;
mod unsafe_rule;
