//! Forked workers share their parent's data on a remote node. The stress suite has more cases.

use crate::support::fixtures::families::inherited::script;

#[test]
fn shared_data_behaves_as_anonymous_memory() {
    script(&[], "passes semantics");
}

#[test]
fn modified_pages_of_a_mapped_file_are_sent_once() {
    script(&[], "passes mapped_file");
}
