//! TCP connections between processes of two homes that are both away: their bytes pass neither home, and the programs notice nothing.

use mos::migrate::fault::LINK_POINT;

use crate::support::fixtures::bridges::PRELUDE;
use crate::support::scripts::{playground, with};

#[test]
fn bytes_pass_neither_home() {
    let script = r#"
        few_at_home() {
            pair "./streams reader 60 whole" "./streams writer 60 whole"
            wait $reading && wait $writing || { touch wrong; return 0; }
            [ $(cat read) -lt 25 ]
        }
        until_ok few_at_home
        [ ! -e wrong ] || fail "they have failed"
        "#;
    playground(4, &format!("{PRELUDE}{script}"));
}

/// Both hosts live, and agree by way of the bridge on what has arrived.
#[test]
fn a_link_that_breaks_loses_nothing() {
    let script = r#"
        pair "./streams reader 60 whole" "./streams writer 60 whole"; both_succeed
        "#;
    let options = ["-n", "4", "--no-balance"];
    with(
        ("MOS_FAULT", LINK_POINT),
        &options,
        &format!("{PRELUDE}{script}"),
    );
}
