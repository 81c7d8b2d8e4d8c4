//! Losses whose tests must act within a few seconds, or take long.

use crate::support::{scripts, source};

/// Each step computes long enough to pay for its point.
#[test]
fn a_workers_journal_stays_small_over_migrations_and_recoveries() {
    let data = source("recovery");
    let text = format!("data={data:?} option=--workers seconds=0.15 rounds=2; . $data/churn.sh");
    scripts::playground(3, &text);
}

#[test]
fn a_recipe_waits_while_its_make_may_be_lost_too() {
    let data = source("losses");
    scripts::playground(
        2,
        &format!("data={data:?}; . $data/common.sh; . $data/passes.sh"),
    );
}
