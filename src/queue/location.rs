//! Moves a reservation to where the job's processes are.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

pub(crate) type Cpus = Vec<(Ipv4Addr, u16)>;

pub(crate) fn cpus_on(cpus: &[(Ipv4Addr, u16)], node: Ipv4Addr) -> u16 {
    cpus.iter().find(|it| it.0 == node).map_or(0, |it| it.1)
}

/// `busy` has the number of busy processes on each node where the job has any process. The total
/// stays the same, and CPUs that the job does not use yet stay where they are.
pub(crate) fn follow(reserved: &Cpus, busy: &BTreeMap<Ipv4Addr, u16>, single_node: bool) -> Cpus {
    let (mut cpus, mut wanted) = (reserved.clone(), busy.clone());
    let rank = |it: &(&Ipv4Addr, &u16)| (*it.1, cpus_on(reserved, *it.0));
    let Some((&main, &count)) = busy.iter().max_by_key(rank) else {
        return cpus;
    };
    if single_node {
        return reserved.iter().map(|it| (main, it.1)).collect();
    }
    wanted.insert(main, count.max(1));
    for (&node, &count) in &wanted {
        while cpus_on(&cpus, node) < count
            && let Some(unused) = cpus
                .iter_mut()
                .find(|it| it.1 > *wanted.get(&it.0).unwrap_or(&0))
        {
            unused.1 -= 1;
            match cpus.iter_mut().find(|it| it.0 == node) {
                Some(entry) => entry.1 += 1,
                None => cpus.push((node, 1)),
            }
        }
    }
    cpus.retain(|it| it.1 > 0);
    cpus
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_follow_the_busy_processes() {
        let [a, b, c] = [1, 2, 3].map(Ipv4Addr::from_bits);
        let one = vec![(b, 1)];
        assert_eq!(follow(&one, &[(a, 0)].into(), false), [(a, 1)]);
        assert_eq!(follow(&one, &[(a, 0), (b, 0)].into(), false), one);
        assert_eq!(follow(&one, &[(b, 0), (c, 2)].into(), false), [(c, 1)]);
        let wide = vec![(a, 2), (b, 2)];
        assert_eq!(follow(&wide, &[(a, 1)].into(), false), wide);
        assert_eq!(follow(&wide, &[(a, 3)].into(), false), [(a, 3), (b, 1)]);
        assert_eq!(follow(&vec![(b, 4)], &[(a, 1)].into(), true), [(a, 4)]);
    }
}
