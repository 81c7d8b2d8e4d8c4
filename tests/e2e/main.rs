//! End-to-end tests of every feature, on clusters of real daemons on this machine.

#[path = "../support/mod.rs"]
mod support;

mod attributes;
mod bad_input;
mod batch;
mod bench;
mod bridges;
mod checkpoints;
mod clusters;
mod compare;
mod containment;
mod control_characters;
mod families;
mod faults;
mod fd_limit;
mod freeze;
mod guests;
mod habits;
mod itself;
mod kills;
mod lanes;
mod mail;
mod mapped_files;
mod mixed;
mod mospipe;
mod mosrun_conf;
mod moves;
mod node;
mod observers;
mod places;
mod playground;
mod prefetch;
mod private;
mod queue_safety;
mod queues;
mod shortcuts;
mod start_node;
mod starts;
mod survivors;
mod syscall_edges;
mod tools;
mod tree_state;
mod trees;
mod usage;
mod whole;
