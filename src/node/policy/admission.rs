//! The rules for admitting and evicting guests, as pure functions.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::config::{Config, Member};

/// The modes and settings that concern guests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    pub(super) off: bool,
    pub(super) block: bool,
    /// All guests are being evicted.
    pub(super) expelling: bool,
    /// Disconnected from the other clusters.
    pub(super) isolated: bool,
    /// The limit on guests from other clusters.
    pub(super) max_guests: Option<u32>,
    /// How long a priority still excludes lower ones after its last process has left.
    pub(super) retain: Duration,
}

/// The cluster of a guest's home node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Own,
    Partner { priority: u16, can_take: bool },
    Unknown,
}

impl Origin {
    pub fn of(config: &Config, home: Ipv4Addr) -> Origin {
        let node = config.canonical(home);
        match node.and_then(|node| config.member(node)) {
            Some(Member::Own) => Origin::Own,
            Some(Member::Partner(partner)) => Origin::Partner {
                priority: partner.priority,
                can_take: partner.can_take,
            },
            None => Origin::Unknown,
        }
    }

    /// A lower number is a higher priority.
    pub fn priority(self) -> u16 {
        match self {
            Origin::Own => 0,
            Origin::Partner { priority, .. } => priority,
            Origin::Unknown => u16::MAX,
        }
    }

    fn foreign(self) -> bool {
        self != Origin::Own
    }
}

/// When a process of each priority last ran on this node.
#[derive(Clone, Debug, Default)]
pub struct Recent(BTreeMap<u16, Instant>);

impl Recent {
    pub fn record(&mut self, priority: u16, now: Instant) {
        self.0.insert(priority, now);
    }

    /// The highest priority of processes that were here less than `retain` ago.
    fn highest(&self, retain: Duration, now: Instant) -> Option<u16> {
        let mut held = self.0.iter().filter(|(_, seen)| now < **seen + retain);
        held.next().map(|(priority, _)| *priority)
    }

    fn excludes(&self, priority: u16, retain: Duration, now: Instant) -> bool {
        let highest = self.highest(retain, now);
        highest.is_some_and(|highest| highest < priority)
    }
}

/// What runs on this node.
#[derive(Clone, Copy, Debug)]
pub struct Occupancy<'a> {
    pub(super) guests: &'a [Origin],
    /// Local processes are using the CPU.
    pub(super) local_work: bool,
}

impl Occupancy<'_> {
    /// The highest priority present, if any.
    pub fn priority(&self) -> Option<u16> {
        let local = self.local_work.then_some(0);
        let guests = self.guests.iter().map(|guest| guest.priority());
        local.into_iter().chain(guests).min()
    }

    /// Guests from other clusters with at least this priority.
    fn foreign_from(&self, priority: u16) -> usize {
        let counted = |guest: &&Origin| guest.foreign() && guest.priority() <= priority;
        self.guests.iter().filter(counted).count()
    }
}

/// Why a guest of `origin` is refused, if it is.
pub fn refusal(
    rules: &Rules,
    origin: Origin,
    occupancy: Occupancy,
    recent: &Recent,
    now: Instant,
) -> Option<String> {
    let own_rules = [
        (rules.off, "mos is turned off on that node"),
        (rules.block, "guests are blocked on that node"),
        (rules.expelling, "that node is expelling its guests"),
    ];
    if let Some((_, why)) = own_rules.iter().find(|(holds, _)| *holds) {
        return Some((*why).to_string());
    }
    let (priority, can_take) = match origin {
        Origin::Own => return None,
        Origin::Unknown => {
            return Some("the home node is not in any cluster known to that node".into());
        }
        Origin::Partner { priority, can_take } => (priority, can_take),
    };
    if rules.isolated {
        return Some("that node is disconnected from other clusters".into());
    }
    if !can_take {
        return Some("that node accepts no guests from the home cluster".into());
    }
    if occupancy
        .priority()
        .is_some_and(|highest| highest < priority)
    {
        return Some("that node is running processes of higher priority".into());
    }
    if recent.excludes(priority, rules.retain, now) {
        return Some("that node recently ran processes of higher priority".into());
    }
    let max = rules.max_guests.map(|max| max as usize);
    match max {
        Some(max) if occupancy.foreign_from(priority) >= max => Some(format!(
            "that node accepts no more than {max} guests from other clusters"
        )),
        _ => None,
    }
}

/// The indexes of the guests that must leave.
pub fn to_evict(rules: &Rules, occupancy: Occupancy) -> Vec<usize> {
    let highest = occupancy.priority().unwrap_or(u16::MAX);
    let unwanted = |guest: &Origin| match guest {
        _ if rules.off || rules.expelling => true,
        Origin::Own => false,
        Origin::Unknown => true,
        Origin::Partner { priority, can_take } => {
            rules.isolated || !can_take || *priority > highest
        }
    };
    let (mut leaving, mut staying) = (Vec::new(), Vec::new());
    for (index, guest) in occupancy.guests.iter().enumerate() {
        if unwanted(guest) {
            leaving.push(index);
        } else if guest.foreign() {
            staying.push(index);
        }
    }
    if let Some(max) = rules.max_guests {
        // Evict the lowest priority first, and within it the latest arrival.
        staying.sort_by_key(|index| (occupancy.guests[*index].priority(), *index));
        leaving.extend(staying.into_iter().skip(max as usize));
    }
    leaving
}

/// The availability in `mosctl rstatus`: 65535 for all, 0 for this cluster only, else the retained priority.
pub fn availability(rules: &Rules, occupancy: Occupancy, recent: &Recent, now: Instant) -> u16 {
    let closed = rules.off || rules.block || rules.isolated || rules.max_guests == Some(0);
    if closed {
        return 0;
    }
    let held = recent.highest(rules.retain, now);
    held.into_iter()
        .chain(occupancy.priority())
        .min()
        .unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: Rules = Rules {
        off: false,
        block: false,
        expelling: false,
        isolated: false,
        max_guests: None,
        retain: Duration::ZERO,
    };

    fn partner(priority: u16) -> Origin {
        Origin::Partner {
            priority,
            can_take: true,
        }
    }

    fn occupancy(guests: &[Origin]) -> Occupancy<'_> {
        Occupancy {
            guests,
            local_work: false,
        }
    }

    fn why(rules: &Rules, origin: Origin, occupancy: Occupancy) -> String {
        refusal(rules, origin, occupancy, &Recent::default(), Instant::now()).unwrap_or_default()
    }

    #[test]
    fn nobody_comes_to_a_blocked_node_and_those_there_stay() {
        let rules = Rules {
            block: true,
            ..OPEN
        };
        assert!(why(&rules, Origin::Own, occupancy(&[])).contains("blocked"));
        assert!(to_evict(&rules, occupancy(&[Origin::Own, partner(5)][..1])).is_empty());
    }

    #[test]
    fn unknown_clusters_are_refused() {
        assert!(why(&OPEN, Origin::Unknown, occupancy(&[])).contains("not in any cluster"));
        assert_eq!(
            to_evict(&OPEN, occupancy(&[Origin::Own, Origin::Unknown])),
            [1]
        );
        let one_way = Origin::Partner {
            priority: 5,
            can_take: false,
        };
        assert!(why(&OPEN, one_way, occupancy(&[])).contains("accepts no guests"));
        assert_eq!(to_evict(&OPEN, occupancy(&[one_way])), [0]);
    }

    #[test]
    fn higher_priority_drives_lower_out() {
        let guests = [partner(50), partner(10), partner(50)];
        assert_eq!(to_evict(&OPEN, occupancy(&guests)), [0, 2]);
        assert_eq!(why(&OPEN, partner(10), occupancy(&guests)), "");
        assert!(why(&OPEN, partner(50), occupancy(&guests)).contains("higher priority"));
        assert_eq!(why(&OPEN, Origin::Own, occupancy(&guests)), "");
        let with_own = [partner(10), Origin::Own];
        assert_eq!(to_evict(&OPEN, occupancy(&with_own)), [0]);
        let busy = Occupancy {
            guests: &guests[..1],
            local_work: true,
        };
        assert_eq!(to_evict(&OPEN, busy), [0]);
        assert!(!why(&OPEN, partner(1), busy).is_empty());
    }

    #[test]
    fn a_limit_counts_guests_of_other_clusters() {
        let rules = Rules {
            max_guests: Some(2),
            ..OPEN
        };
        let guests = [partner(7), partner(7)];
        assert!(why(&rules, partner(7), occupancy(&guests)).contains("no more than 2"));
        // Guests of lower priority will be evicted.
        assert_eq!(why(&rules, partner(6), occupancy(&guests)), "");
        assert_eq!(why(&rules, Origin::Own, occupancy(&guests)), "");
        assert_eq!(
            to_evict(&rules, occupancy(&[partner(7), partner(7), partner(7)])),
            [2]
        );
        let none = Rules {
            max_guests: Some(0),
            ..OPEN
        };
        assert_eq!(to_evict(&none, occupancy(&guests)), [0, 1]);
        let open_to = |rules, guests| {
            availability(rules, occupancy(guests), &Recent::default(), Instant::now())
        };
        assert_eq!(open_to(&none, &[]), 0);
        assert_eq!(open_to(&OPEN, &[]), 65535);
        assert_eq!(open_to(&OPEN, &guests), 7);
    }

    #[test]
    fn a_priority_is_retained() {
        let rules = Rules {
            retain: Duration::from_secs(20),
            ..OPEN
        };
        let begin = Instant::now();
        let mut recent = Recent::default();
        recent.record(10, begin);
        let ask = |origin, after| {
            refusal(
                &rules,
                origin,
                occupancy(&[]),
                &recent,
                begin + Duration::from_secs(after),
            )
        };
        assert!(ask(partner(50), 19).is_some());
        assert_eq!(ask(partner(50), 20), None);
        assert_eq!(ask(partner(10), 1), None);
        assert_eq!(ask(Origin::Own, 1), None);
        let open_to = |rules, guests: &[Origin], after| {
            let now = begin + Duration::from_secs(after);
            availability(rules, occupancy(guests), &recent, now)
        };
        assert_eq!(open_to(&rules, &[], 19), 10);
        assert_eq!(open_to(&rules, &[partner(7)], 19), 7);
        assert_eq!(open_to(&rules, &[], 20), 65535);
        assert_eq!(open_to(&OPEN, &[], 1), 65535);
    }

    #[test]
    fn an_emptied_or_isolated_node_keeps_what_it_may() {
        let guests = [Origin::Own, partner(0)];
        let with = |rules: Rules| to_evict(&rules, occupancy(&guests));
        assert_eq!(with(Rules { off: true, ..OPEN }), [0, 1]);
        assert_eq!(
            with(Rules {
                expelling: true,
                ..OPEN
            }),
            [0, 1]
        );
        assert_eq!(
            with(Rules {
                isolated: true,
                ..OPEN
            }),
            [1]
        );
    }
}
