//! Gossip and load balancing in simulated clusters, against theory and against ideal placement.

use mos::gossip::UNIT;
use mos::simulate::balance::{Result, compare};
use mos::simulate::gossip::{Setting, expectation, simulate};
use mos::simulate::workload::standard;

/// Slowdowns by the names of the policies.
fn slowdown(results: &[Result], name: &str) -> f64 {
    results
        .iter()
        .find(|result| result.name == name)
        .unwrap()
        .slowdown
}

#[test]
fn mos_is_near_the_bound_and_no_worse_than_placement() {
    // Those that take a second; `mos simulate balance` runs all.
    for name in ["batch", "memory"] {
        let results = compare(&standard(name, 2).unwrap(), 2);
        let [mos, placed, bound] =
            ["mos", "placed", "bound"].map(|policy| slowdown(&results, policy));
        assert!(mos <= 1.15 * bound, "{name}: {mos}, the bound is {bound}");
        assert!(mos <= 1.0005 * placed, "{name}: {mos}, placed {placed}");
    }
}

#[test]
fn in_bursts_it_does_as_well_as_who_knows_everything() {
    let results = compare(&standard("bursts", 2).unwrap(), 2);
    let [mos, placed] = ["mos", "placed"].map(|policy| slowdown(&results, policy));
    assert!(mos <= 1.0005 * placed, "{mos}, placed {placed}");
}

#[test]
fn ages_are_as_expected() {
    for (nodes, loss) in [(16, 0.0), (16, 0.5), (100, 0.0), (200, 0.1)] {
        let setting = Setting {
            nodes,
            loss,
            seed: 3,
        };
        let outcome = simulate(&setting, &mut |_| ());
        let theory = expectation(&setting);
        let unit = UNIT as f64 / 1000.0;
        let pairs = [
            (outcome.ages.mean(), theory.mean_age() * unit),
            (outcome.ages.quantile(0.5), theory.quantile(0.5) * unit),
        ];
        for (measured, expected) in pairs {
            // Under loss, those who ask again inform as well: then it is better than expected.
            let least = if loss == 0.0 { 0.8 } else { 0.5 };
            let ratio = measured / expected;
            assert!(
                (least..1.15).contains(&ratio),
                "{setting:?}: {measured} for {expected}"
            );
        }
    }
}

#[test]
fn traffic_does_not_grow_and_deaths_are_noticed() {
    for nodes in [10, 200] {
        let setting = Setting {
            nodes,
            loss: 0.01,
            seed: 4,
        };
        let outcome = simulate(&setting, &mut |_| ());
        assert!(
            outcome.bytes_per_second < 6500.0,
            "{}",
            outcome.bytes_per_second
        );
        assert!(
            outcome.death.all > 0.0 && outcome.death.all < 12.0,
            "{:?}",
            outcome.death
        );
        assert_eq!(outcome.mistakes, 0.0, "{nodes} nodes");
        assert!(
            outcome.healed.1 > 0.0 && outcome.healed.1 < 60.0,
            "{:?}",
            outcome.healed
        );
    }
}
