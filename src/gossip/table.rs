//! The newest that is known of every node.

use std::net::Ipv4Addr;
use std::sync::Arc;

use super::Time;
use super::message::Item;

/// Ages are told in units of this many milliseconds.
const AGE_UNIT: u64 = 62;
/// Stamps begin here, so that what is older than this table has one as well.
const FIRST_STAMP: u64 = 1 << 31;
/// Recent entries are sorted out when there are so many times the window of them.
const RECENT: usize = 6;
/// Most changes (nodes that went or came) that are being passed on at once.
const MAX_HOT: usize = 64;

/// What a node is taken for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Never heard of.
    #[default]
    Unknown,
    Up,
    /// It does not answer.
    Down,
}

/// What is known of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Entry<I> {
    life: u64,
    count: u32,
    /// When the report was made or, of a node that is down, since when it does not answer; in age units.
    stamp: u32,
    standing: Standing,
    /// It is in the list of recent ones.
    listed: bool,
    /// It has left the list of absent ones.
    known: bool,
    /// What it calls itself.
    name: Option<Ipv4Addr>,
    info: I,
}

/// A change that is still to be passed on.
#[derive(Clone, Copy, Debug)]
struct Hot {
    node: u32,
    sends: u8,
}

/// What an item has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Update {
    Nothing,
    Newer,
    /// It was not up before.
    Appeared,
    Vanished,
}

/// All nodes, in the order of their addresses; each has its index as its name here.
pub struct Table<I> {
    nodes: Arc<[Ipv4Addr]>,
    /// Other names of nodes, sorted, each with the address of its node.
    aliases: Vec<(Ipv4Addr, Ipv4Addr)>,
    entries: Vec<Entry<I>>,
    /// Candidates for the newest; all others are older than the newest of these.
    recent: Vec<u32>,
    hot: Vec<Hot>,
    up: usize,
    /// All that are not up, and some that are up again.
    absent: Vec<u32>,
    /// Not in the next window: its receiver has them.
    skipped: Vec<u32>,
}

impl<I: Copy + Default> Table<I> {
    /// `nodes` must be sorted and differ.
    pub fn new(nodes: Arc<[Ipv4Addr]>) -> Table<I> {
        let entries = vec![Entry::default(); nodes.len()];
        let absent = (0..nodes.len() as u32).collect();
        Table {
            nodes,
            aliases: Vec::new(),
            entries,
            recent: Vec::new(),
            hot: Vec::new(),
            up: 0,
            absent,
            skipped: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn up(&self) -> usize {
        self.up
    }

    /// Other names of nodes from now on, each with the address of its node.
    pub fn set_aliases(&mut self, mut aliases: Vec<(Ipv4Addr, Ipv4Addr)>) {
        aliases.sort_unstable();
        self.aliases = aliases;
    }

    /// The node of this address or name.
    pub fn index(&self, node: Ipv4Addr) -> Option<u32> {
        let own = |node: Ipv4Addr| self.nodes.binary_search(&node).ok().map(|at| at as u32);
        own(node).or_else(|| {
            let alias = self.aliases.binary_search_by_key(&node, |(name, _)| *name);
            own(self.aliases[alias.ok()?].1)
        })
    }

    /// What a node calls itself, as far as that is known: others may have it under another address.
    pub fn name(&self, index: u32) -> Ipv4Addr {
        let name = self.entries[index as usize].name;
        name.unwrap_or(self.node(index))
    }

    pub fn node(&self, index: u32) -> Ipv4Addr {
        self.nodes[index as usize]
    }

    pub fn standing(&self, index: u32) -> Standing {
        self.entries[index as usize].standing
    }

    pub fn life(&self, index: u32) -> u64 {
        self.entries[index as usize].life
    }

    pub fn info(&self, index: u32) -> &I {
        &self.entries[index as usize].info
    }

    /// Milliseconds since the report was made, or since the node does not answer.
    pub fn age(&self, index: u32, now: Time) -> Time {
        u64::from(stamp(now).saturating_sub(self.entries[index as usize].stamp)) * AGE_UNIT
    }

    /// Takes an item that `item.age` and `now` date. `index` is its node.
    pub fn merge(&mut self, index: u32, item: &Item<I>, now: Time) -> Update {
        let made = stamp(now).saturating_sub(u32::from(item.age));
        let old = self.entries[index as usize];
        let newer = (item.life, item.count) > (old.life, old.count);
        let change = match (old.standing, item.down) {
            _ if item.life < old.life => Update::Nothing,
            (Standing::Unknown, false) => Update::Appeared,
            // Nothing is lost with a node that was never seen.
            (Standing::Unknown, true) => Update::Nothing,
            (Standing::Up, false) if newer => Update::Newer,
            // The same report on another way: the greater age is right, for what waited on its way was not counted.
            (Standing::Up, false) => {
                if (item.life, item.count) == (old.life, old.count) {
                    let entry = &mut self.entries[index as usize];
                    entry.stamp = entry.stamp.min(made);
                }
                Update::Nothing
            }
            // It does not answer since after its last report.
            (Standing::Up, true) if made > old.stamp || newer => Update::Vanished,
            // It has reported after it was missed.
            (Standing::Down, false) if item.life > old.life || (newer && made > old.stamp) => {
                Update::Appeared
            }
            _ => Update::Nothing,
        };
        if change != Update::Nothing {
            self.store(index, item, made, change);
        }
        change
    }

    fn store(&mut self, index: u32, item: &Item<I>, made: u32, change: Update) {
        let entry = &mut self.entries[index as usize];
        let standing = if change == Update::Vanished {
            Standing::Down
        } else {
            Standing::Up
        };
        self.up += usize::from(standing == Standing::Up);
        self.up -= usize::from(entry.standing == Standing::Up);
        *entry = Entry {
            life: item.life,
            count: item.count.max(if item.life == entry.life {
                entry.count
            } else {
                0
            }),
            stamp: made,
            standing,
            listed: entry.listed,
            known: entry.known,
            name: Some(item.node),
            info: if change == Update::Vanished {
                entry.info
            } else {
                item.info
            },
        };
        if standing == Standing::Up && !entry.listed {
            entry.listed = true;
            self.recent.push(index);
        }
        if standing == Standing::Down {
            self.lacks(index);
        }
        if change != Update::Newer {
            self.heat(index);
        }
    }

    fn lacks(&mut self, index: u32) {
        if std::mem::take(&mut self.entries[index as usize].known) {
            self.absent.push(index);
        }
    }

    /// Some nodes that are not up, at most `most`, from any of them on: each number `from` stands for one.
    pub fn absent(&mut self, from: usize, most: usize) -> Vec<u32> {
        let mut found = Vec::new();
        let mut at = from % self.absent.len().max(1);
        while found.len() < most {
            let Some(index) = self.absent.get(at).copied() else {
                if at == 0 || !found.is_empty() {
                    break;
                }
                at = 0;
                continue;
            };
            let entry = &mut self.entries[index as usize];
            if entry.standing == Standing::Up {
                entry.known = true;
                self.absent.swap_remove(at);
            } else {
                found.push(index);
                at += 1;
            }
        }
        found
    }

    /// A node does not answer any more: noted, and passed on.
    pub fn miss(&mut self, index: u32, now: Time) {
        let entry = &mut self.entries[index as usize];
        if entry.standing == Standing::Up {
            entry.standing = Standing::Down;
            entry.stamp = stamp(now);
            self.up -= 1;
            self.lacks(index);
            self.heat(index);
        }
    }

    /// Passes a node's entry on until most must have it: as often as a rumour needs.
    pub fn heat(&mut self, index: u32) {
        let sends = 4 + 3 * (self.len().max(2) as f64).ln().ceil() as u8;
        self.hot.retain(|hot| hot.node != index);
        if self.hot.len() == MAX_HOT {
            self.hot.remove(0);
        }
        self.hot.push(Hot { node: index, sends });
    }

    /// Leaves these out of the next window, unless something newer is known: whoever has sent them has them.
    pub fn skip(&mut self, items: &[Item<I>]) {
        for item in items {
            if let Some(index) = self.index(item.node)
                && self.entries[index as usize].count == item.count
            {
                self.skipped.push(index);
            }
        }
    }

    /// At most `most` entries: `first`, then changes (at most `hot` of them), then the newest.
    pub fn window(&mut self, first: u32, hot: usize, most: usize, now: Time) -> Vec<Item<I>> {
        let mut chosen = vec![first];
        for change in self.hot.iter_mut().rev() {
            if chosen.len() > hot {
                break;
            }
            if change.node != first && !self.skipped.contains(&change.node) {
                chosen.push(change.node);
                change.sends -= 1;
            }
        }
        self.hot.retain(|change| change.sends > 0);
        let wanted = most + chosen.len() + self.skipped.len();
        self.newest_first(wanted);
        for index in self.recent.iter().take(wanted) {
            if chosen.len() == most {
                break;
            }
            let up = self.entries[*index as usize].standing == Standing::Up;
            if up && !chosen.contains(index) && !self.skipped.contains(index) {
                chosen.push(*index);
            }
        }
        self.skipped.clear();
        chosen.iter().map(|index| self.item(*index, now)).collect()
    }

    /// Brings the `wanted` newest of the recent entries to the front, and drops the oldest when there are too many.
    fn newest_first(&mut self, wanted: usize) {
        if self.recent.len() <= wanted {
            return;
        }
        // Entries lie far apart: each is looked at once, not in every comparison.
        let entries = &self.entries;
        let stamped = |index: &u32| (std::cmp::Reverse(entries[*index as usize].stamp), *index);
        let mut stamps: Vec<_> = self.recent.iter().map(stamped).collect();
        // By age alone: of those that are as new none is to be preferred for its address.
        let newest = |entry: &(std::cmp::Reverse<u32>, u32)| entry.0;
        if stamps.len() > RECENT * wanted {
            let keep = RECENT / 2 * wanted;
            stamps.select_nth_unstable_by_key(keep, newest);
            for (_, index) in stamps.drain(keep..) {
                self.entries[index as usize].listed = false;
            }
        }
        stamps.select_nth_unstable_by_key(wanted - 1, newest);
        self.recent.clear();
        self.recent.extend(stamps.iter().map(|(_, index)| *index));
    }

    pub fn item(&self, index: u32, now: Time) -> Item<I> {
        let entry = &self.entries[index as usize];
        let age = stamp(now).saturating_sub(entry.stamp);
        Item {
            node: self.name(index),
            life: entry.life,
            count: entry.count,
            age: age.min(u32::from(u16::MAX)) as u16,
            down: entry.standing == Standing::Down,
            info: entry.info,
        }
    }
}

fn stamp(now: Time) -> u32 {
    (now / AGE_UNIT + FIRST_STAMP) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Those that `absent` gives from anywhere on.
    fn absent(table: &mut Table<u32>) -> Vec<u32> {
        let mut all: Vec<u32> = (0..20).flat_map(|from| table.absent(from, 1)).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    #[test]
    fn absent_nodes_are_found_without_looking_at_the_others() {
        let mut table = table(6);
        assert_eq!(absent(&mut table), [0, 1, 2, 3, 4, 5]);
        for node in 0..6 {
            table.merge(node, &item(node as u8, 1, 0), 1000);
        }
        assert_eq!(absent(&mut table), [0u32; 0]);
        table.miss(3, 2000);
        table.merge(5, &down(5, 1, 0), 3000);
        assert_eq!(absent(&mut table), [3, 5]);
        table.merge(3, &item(3, 2, 0), 4000);
        table.miss(3, 5000);
        assert_eq!(absent(&mut table), [3, 5]);
        assert_eq!(table.absent.len(), 2, "each once");
        assert_eq!(table.absent(1, 9).len() + table.absent(0, 9).len(), 3);
    }

    fn table(nodes: u8) -> Table<u32> {
        Table::new((0..nodes).map(|n| Ipv4Addr::new(10, 0, 0, n)).collect())
    }

    fn item(node: u8, count: u32, age: u16) -> Item<u32> {
        Item {
            node: Ipv4Addr::new(10, 0, 0, node),
            life: 1,
            count,
            age,
            down: false,
            info: count * 10,
        }
    }

    fn down(node: u8, count: u32, age: u16) -> Item<u32> {
        Item {
            down: true,
            ..item(node, count, age)
        }
    }

    const NOW: Time = 62_000_000;

    #[test]
    fn later_reports_win() {
        let mut table = table(3);
        assert_eq!(table.merge(1, &item(1, 5, 100), NOW), Update::Appeared);
        assert_eq!(table.merge(1, &item(1, 4, 0), NOW), Update::Nothing);
        assert_eq!(table.merge(1, &item(1, 6, 50), NOW), Update::Newer);
        assert_eq!((*table.info(1), table.age(1, NOW)), (60, 50 * AGE_UNIT));
        assert_eq!(table.merge(1, &item(1, 6, 70), NOW), Update::Nothing);
        assert_eq!(table.age(1, NOW), 70 * AGE_UNIT, "the greater age is right");
        let restarted = Item {
            life: 2,
            ..item(1, 1, 0)
        };
        assert_eq!(table.merge(1, &restarted, NOW), Update::Newer);
        assert_eq!(table.merge(1, &item(1, 99, 0), NOW), Update::Nothing);
    }

    #[test]
    fn the_dead_stay_dead_and_the_slow_come_back() {
        let mut table = table(3);
        table.merge(1, &item(1, 5, 100), NOW);
        // Missed before the report that we have.
        assert_eq!(table.merge(1, &down(1, 4, 200), NOW), Update::Nothing);
        assert_eq!(table.merge(1, &down(1, 4, 20), NOW), Update::Vanished);
        assert_eq!((table.up(), table.standing(1)), (0, Standing::Down));
        // Reports from before, known elsewhere.
        assert_eq!(table.merge(1, &item(1, 6, 40), NOW), Update::Nothing);
        assert_eq!(table.merge(1, &down(1, 6, 10), NOW), Update::Nothing);
        assert_eq!(table.merge(1, &item(1, 7, 3), NOW), Update::Appeared);
        assert_eq!((table.up(), *table.info(1)), (1, 70));
        assert_eq!(table.merge(2, &down(2, 1, 0), NOW), Update::Nothing);
    }

    #[test]
    fn the_window_has_the_newest_and_what_changed() {
        let mut table = table(250);
        for node in 0..250 {
            table.merge(u32::from(node), &item(node, 1, u16::from(node)), NOW);
        }
        table.hot.clear();
        let nodes = |table: &mut Table<u32>| -> Vec<u8> {
            let items = table.window(9, 2, 6, NOW);
            items.iter().map(|item| item.node.octets()[3]).collect()
        };
        let mut newest = nodes(&mut table);
        assert_eq!(newest[0], 9);
        newest.sort_unstable();
        assert_eq!(newest, [0, 1, 2, 3, 4, 9]);
        table.miss(200, NOW);
        for _ in 0..10 {
            assert!(nodes(&mut table).contains(&200));
        }
        for _ in 0..20 {
            nodes(&mut table);
        }
        assert!(!nodes(&mut table).contains(&200), "it is old news now");
        // What was sorted out comes back when it is new again.
        table.merge(240, &item(240, 2, 0), NOW + 6200);
        assert!(nodes(&mut table).contains(&240));
    }
}
