//! Tests of the library without a cluster: process images, the wire protocol and stored formats.

#[path = "../support/mod.rs"]
mod support;

mod checkpoint_reader;
mod codec;
mod config_parsers;
mod hosts;
mod image;
mod messages;
mod paths;
mod signatures;
mod stored;
mod stored_names;
