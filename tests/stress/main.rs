//! Long and randomised tests, and full fault matrices: `cargo test --test stress`.

#[path = "../support/mod.rs"]
mod support;

mod attributes;
mod batch_jobs;
mod bench;
mod bridges;
mod bursts;
mod checkpoints;
mod cluster_queue;
mod compare;
mod containers;
mod cpu_numbers;
mod families;
mod faults;
mod file_cache;
mod freeze;
mod guests;
mod hostile_node;
mod idle;
mod idle_connections;
mod kills;
mod lanes;
mod large;
mod libraries;
mod mail;
mod mospipe;
mod moves;
mod mrc;
mod obstacles;
mod old_kernel;
mod outages;
mod phases;
mod places;
mod private;
mod queues;
mod shared_memory;
mod shortcuts;
mod simulations;
mod spread;
mod starts;
mod stops;
mod trees;
mod up;
mod whole;
mod zero_window;
