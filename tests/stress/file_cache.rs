//! The file cache under random changes. The long runs need most of two CPUs.

use crate::support::fixtures::coherence::{compare_software_with_native, compare_with_native};
use crate::support::process::alone;

#[test]
fn guests_on_one_node_see_every_change() {
    alone(|| compare_with_native(1000, "2 2"));
}

#[test]
fn guests_on_two_nodes_see_every_change() {
    alone(|| compare_with_native(1000, "2 3"));
}

#[test]
fn guests_on_two_nodes_see_every_change_to_software() {
    compare_software_with_native(200, "2 3");
}
