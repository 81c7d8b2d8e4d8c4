//! Tests with virtual machines, network failures, Slurm and MPI: `cargo test --test system`.

#[path = "../support/mod.rs"]
mod support;

mod api;
mod cgroups;
mod containment;
mod cpus;
mod encryption;
mod installation;
mod kernels;
mod monitor;
mod moosefs;
mod mpi;
mod nfs;
mod shared_memory;
mod slurm;
