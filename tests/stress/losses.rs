//! Losses whose tests must act within a few seconds.

use crate::support::{scripts, source};

#[test]
fn a_recipe_waits_while_its_make_may_be_lost_too() {
    let data = source("losses");
    scripts::playground(
        2,
        &format!("data={data:?}; . $data/common.sh; . $data/passes.sh"),
    );
}
