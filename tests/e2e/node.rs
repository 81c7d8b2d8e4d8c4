//! mosd from outside: two or more of them on loopback addresses, and clients of all kinds.

mod control;
mod hostile;
mod links;
mod relayed;
mod releases;
mod security;
mod settings;
mod start;
mod users;
