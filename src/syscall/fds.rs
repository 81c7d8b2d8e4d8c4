//! A set of fds that can be copied for each syscall.

const BITS: i32 = u64::BITS as i32;
const LOW_WORDS: usize = (Fds::END / BITS) as usize;
const HIGH_WORDS: usize = 16;

/// A set of fds. It holds any below [`Fds::END`], and higher ones in up to 16 aligned groups of 64.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fds {
    low: [u64; LOW_WORDS],
    /// The groups that have members, in ascending order. The unused entries follow, and are zero.
    high: [Group; HIGH_WORDS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Group {
    first: i32,
    bits: u64,
}

impl Group {
    const UNUSED: Group = Group { first: 0, bits: 0 };

    fn members(self) -> impl Iterator<Item = i32> {
        let remaining = std::iter::successors(Some(self.bits), |it| Some(it & it.wrapping_sub(1)));
        (remaining.take_while(|it| *it != 0)).map(move |it| self.first + it.trailing_zeros() as i32)
    }
}

impl Fds {
    /// Numbers below this can always be members.
    pub const END: i32 = 1024;

    /// The set of one number.
    pub const fn one(fd: i32) -> Fds {
        let mut fds = Fds {
            low: [0; LOW_WORDS],
            high: [Group::UNUSED; HIGH_WORDS],
        };
        if fd >= Fds::END {
            fds.high[0] = Group {
                first: fd - fd % BITS,
                bits: 1 << (fd % BITS),
            };
        } else if fd >= 0 {
            fds.low[(fd / BITS) as usize] = 1 << (fd % BITS);
        }
        fds
    }

    pub fn contains(&self, fd: i32) -> bool {
        let bits = match fd {
            ..0 => return false,
            0..Fds::END => self.low[(fd / BITS) as usize],
            _ => self.find(fd).map_or(0, |index| self.high[index].bits),
        };
        bits >> (fd % BITS) & 1 == 1
    }

    /// Does nothing if the set has no room for `fd`.
    pub fn insert(&mut self, fd: i32) {
        match fd {
            ..0 => {}
            0..Fds::END => self.low[(fd / BITS) as usize] |= 1 << (fd % BITS),
            _ => match self.find(fd) {
                Ok(index) => self.high[index].bits |= 1 << (fd % BITS),
                Err(index) if self.high[HIGH_WORDS - 1] == Group::UNUSED => {
                    self.high[index..].rotate_right(1);
                    self.high[index] = Fds::one(fd).high[0];
                }
                Err(_) => {}
            },
        }
    }

    pub fn remove(&mut self, fd: i32) {
        if (0..Fds::END).contains(&fd) {
            self.low[(fd / BITS) as usize] &= !(1 << (fd % BITS));
        } else if fd > 0
            && let Ok(index) = self.find(fd)
        {
            self.high[index].bits &= !(1 << (fd % BITS));
            if self.high[index].bits == 0 {
                self.high[index] = Group::UNUSED;
                self.high[index..].rotate_left(1);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.low.iter().all(|word| *word == 0) && self.high[0] == Group::UNUSED
    }

    /// In ascending order.
    pub fn iter(&self) -> impl Iterator<Item = i32> {
        let low = (0..).zip(&self.low).map(|(index, &bits)| Group {
            first: index * BITS,
            bits,
        });
        low.chain(self.high).flat_map(Group::members)
    }

    /// The index of the group of a high fd, or else where that group belongs.
    fn find(&self, fd: i32) -> Result<usize, usize> {
        let used = self.high.partition_point(|it| it.bits != 0);
        self.high[..used].binary_search_by_key(&(fd - fd % BITS), |it| it.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_fds_are_members_in_ascending_order() {
        let mut fds = Fds::one(5000);
        for fd in [i32::MAX, 2047, -1, 1024, 0, 1023, 2046] {
            fds.insert(fd);
        }
        let all = [0, 1023, 1024, 2046, 2047, 5000, i32::MAX];
        assert_eq!(Vec::from_iter(fds.iter()), all);
        assert!(all.iter().all(|fd| fds.contains(*fd)));
        assert!(![-1, 1, 1025, 3000].iter().any(|fd| fds.contains(*fd)));
        for fd in all.into_iter().filter(|fd| *fd != 2047) {
            fds.remove(fd);
        }
        assert!(fds == Fds::one(2047) && !fds.is_empty());
    }

    #[test]
    fn a_full_set_keeps_its_members() {
        let (mut fds, high) = (Fds::default(), (2048..3072).step_by(64));
        high.clone()
            .chain([1024, 4096])
            .for_each(|it| fds.insert(it));
        assert!(fds.iter().eq(high));
    }
}
