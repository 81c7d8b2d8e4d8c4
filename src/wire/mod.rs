//! What travels between processes and nodes. Tags are append-only; every length is checked before memory is taken.

pub mod again;
pub mod auth;
pub mod batch;
pub mod bridge;
pub mod bytes;
pub mod channel;
pub mod client;
pub mod codec;
pub mod connecting;
pub mod control;
pub mod cpu;
pub mod ctl;
pub mod diagnosis;
pub mod frame;
pub mod keys;
pub mod load;
pub mod mail;
pub mod monitor;
pub mod node;
pub mod queue;
pub mod refusal;
pub mod release;
pub mod report;
pub mod shortcut;
pub mod system_time;
pub mod unreached;
