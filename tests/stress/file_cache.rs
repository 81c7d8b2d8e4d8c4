//! The file cache under random changes.

use crate::support::fixtures::coherence::{compare_software_with_native, compare_with_native};

#[test]
fn guests_on_one_node_see_every_change() {
    compare_with_native(1000, "2 2");
}

#[test]
fn guests_on_two_nodes_see_every_change() {
    compare_with_native(1000, "2 3");
}

#[test]
fn guests_on_two_nodes_see_every_change_to_software() {
    compare_software_with_native(200, "2 3");
}
