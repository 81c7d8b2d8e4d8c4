//! Whether the parts of an image that is written to a file are packed first: only while that is faster. Pure.

/// No packing is faster than this, in nanoseconds for a byte: where writing is, it is not even tried.
const FASTEST: f64 = 3.0;
/// The other way is tried once in so many parts at most, and at least.
const TRY_AFTER: u32 = 16;
const TRY_AFTER_MOST: u32 = 256;
/// What trying the other way costs more is to be such a share of the time that writing takes.
const TRY_SHARE: f64 = 1.0 / 16.0;

/// How long a byte of the image took lately, in nanoseconds, in either way; 0: never tried. One write may only go to a buffer, or empty it
/// for all, and a small one to a disk may take as long as a large one: so what counts is all of a part, for a while.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    plain: f64,
    packed: f64,
    /// Parts since the other way was tried, and what they took.
    since: u32,
    spent: f64,
}

impl Pace {
    /// Whether the next part is to be packed.
    pub fn packs(&mut self) -> bool {
        if self.plain < FASTEST {
            return false;
        }
        if self.packed == 0.0 {
            return true;
        }
        let packs = self.packed < self.plain;
        let dearer = (self.plain - self.packed).abs();
        let tries = self.since >= TRY_AFTER_MOST
            || self.since >= TRY_AFTER && dearer <= self.spent * TRY_SHARE;
        packs != tries
    }

    /// A part of so many bytes took so long, to pack and to write.
    pub fn took(&mut self, packed: bool, bytes: usize, ns: u128) {
        let now = ns as f64 / bytes.max(1) as f64;
        let other = packed != (self.packed > 0.0 && self.packed < self.plain);
        self.since = if other { 0 } else { self.since + 1 };
        self.spent = if other { 0.0 } else { self.spent + now };
        let way = match packed {
            true => &mut self.packed,
            false => &mut self.plain,
        };
        // Of what is tried seldom the last counts more.
        let weight = if other { 0.5 } else { 0.125 };
        *way = match *way == 0.0 {
            true => now,
            false => *way + (now - *way) * weight,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: usize = 1 << 20;

    /// A place to write to, and a packer: seconds for each write, and bytes per second; what packing leaves of a byte, and bytes per second.
    #[derive(Clone, Copy)]
    struct World {
        each: f64,
        disk: f64,
        rest: f64,
        packer: f64,
    }

    impl World {
        fn part(&self, packed: bool) -> f64 {
            let write = |bytes: f64| self.each + bytes / self.disk;
            let bytes = PART as f64;
            match packed {
                true => bytes / self.packer + write(bytes * self.rest),
                false => write(bytes),
            }
        }

        /// Seconds for so many parts, and how many of them were packed.
        fn write(&self, pace: &mut Pace, parts: u32) -> (f64, u32) {
            let (mut seconds, mut many) = (0.0, 0);
            for _ in 0..parts {
                let packs = pace.packs();
                let took = self.part(packs);
                pace.took(packs, PART, (took * 1e9) as u128);
                seconds += took;
                many += u32::from(packs);
            }
            (seconds, many)
        }
    }

    #[test]
    fn what_is_faster_is_done() {
        for each in [0.0, 0.005] {
            for disk in [1e6, 20e6, 60e6, 120e6, 500e6] {
                for rest in [0.03, 0.5, 1.0] {
                    let world = World {
                        each,
                        disk,
                        rest,
                        packer: 100e6,
                    };
                    let (seconds, many) = world.write(&mut Pace::default(), 500);
                    let best = 500.0 * world.part(true).min(world.part(false));
                    let what = format!("{each} {disk} {rest}: {seconds} {best}, {many} packed");
                    assert!(seconds < 1.1 * best, "{what}");
                }
            }
        }
    }

    #[test]
    fn where_writing_is_as_fast_as_copying_it_is_not_tried() {
        let memory = World {
            each: 0.0,
            disk: 1e9,
            rest: 0.03,
            packer: 300e6,
        };
        assert_eq!(memory.write(&mut Pace::default(), 1000).1, 0);
    }

    #[test]
    fn a_buffer_that_fills_is_noticed() {
        let (buffer, disk) = [5e9, 20e6]
            .map(|disk| World {
                each: 0.0,
                disk,
                rest: 0.1,
                packer: 100e6,
            })
            .into();
        let mut pace = Pace::default();
        assert_eq!(buffer.write(&mut pace, 100).1, 0);
        assert!(disk.write(&mut pace, 200).1 > 150);
        assert!(buffer.write(&mut pace, 500).1 < 300);
    }
}
