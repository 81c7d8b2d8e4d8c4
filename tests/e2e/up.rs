//! `mos up` and `mos down` on machines that run only sshd.

use crate::support::up::expect;

#[test]
fn a_cluster_is_created_extended_and_removed() {
    expect("basic", &["created", "extended", "removed"]);
}
