//! What an offer announces beyond the published [`Offer`].

use super::node::Offer;

// Every release takes `Offer::bytes` for an estimate, which is otherwise a multiple of the page size.
// The lowest bits have had other meanings, and must not be reused.
const LIBRARIES: u64 = 1 << 8;
const POINTS: u64 = 1 << 9;
const INHERITED: u64 = 1 << 10;
const FEATURES: u64 = 1 << 11;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Terms {
    /// The approximate size of the memory; 0 for a program that has yet to start.
    pub bytes: u64,
    /// The source speaks the protocol of `migrate::libraries`.
    pub has_libraries: bool,
    /// The process is to have recovery points, even if it has none now.
    pub wants_points: bool,
    /// It has inherited memory, which the source can describe (`migrate::inherited`).
    pub has_inherited: bool,
    /// The source reads the target's features before the verdict.
    pub reads_features: bool,
}

impl Terms {
    pub fn of(offer: &Offer) -> Terms {
        Terms {
            bytes: offer.bytes & !(LIBRARIES | POINTS | INHERITED | FEATURES),
            has_libraries: offer.bytes & LIBRARIES != 0,
            wants_points: offer.bytes & POINTS != 0,
            has_inherited: offer.bytes & INHERITED != 0,
            reads_features: offer.bytes & FEATURES != 0,
        }
    }

    pub fn update(offer: &mut Offer, change: impl FnOnce(&mut Terms)) {
        let mut terms = Terms::of(offer);
        change(&mut terms);
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        offer.bytes = terms.bytes
            | bit(terms.has_libraries, LIBRARIES)
            | bit(terms.wants_points, POINTS)
            | bit(terms.has_inherited, INHERITED)
            | bit(terms.reads_features, FEATURES);
    }
}

/// How the state of a process begins if home has refused its return for lack of memory.
pub(crate) const WAITS_FOR_MEMORY: &str = "it waits to return home";

/// What the offer of a return announces in [`Offer::bytes`]. Earlier releases ignore that field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ReturnTerms {
    /// The resident anonymous memory.
    pub bytes: u64,
    /// The most that it has had on its node, rounded up by at most 1.1%; 0 if that is not stated.
    pub peak: u64,
    /// The process cannot continue where it is, so its host will repeat the offer.
    pub is_forced: bool,
}

impl ReturnTerms {
    const PRESENT: u64 = 1 << 11;
    const FORCED: u64 = 1 << 12;
    const UNIT: u64 = 1 << 13;
    /// The bits below `PRESENT` hold the logarithm of the peak in MiB, in this many steps per doubling.
    const PEAK_STEPS: f64 = 64.0;
    const MIB: f64 = (1 << 20) as f64;

    /// `None` for the host of an earlier release.
    pub fn of(offer: &Offer) -> Option<ReturnTerms> {
        (offer.bytes & Self::PRESENT != 0).then_some(ReturnTerms {
            bytes: offer.bytes / Self::UNIT * Self::UNIT,
            peak: match offer.bytes % Self::PRESENT {
                0 => 0,
                steps => ((steps as f64 / Self::PEAK_STEPS).exp2() * Self::MIB) as u64,
            },
            is_forced: offer.bytes & Self::FORCED != 0,
        })
    }

    pub fn store(self, offer: &mut Offer) {
        let forced = if self.is_forced { Self::FORCED } else { 0 };
        let steps = ((self.peak as f64 / Self::MIB).log2() * Self::PEAK_STEPS).ceil() as u64;
        let peak = steps.min(Self::PRESENT - 1);
        offer.bytes = self.bytes.next_multiple_of(Self::UNIT) | Self::PRESENT | forced | peak;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peak_of_a_return_leaves_its_size_unchanged() {
        let mut offer = Offer {
            home: std::net::Ipv4Addr::LOCALHOST,
            home_pid: 1,
            tree: 1,
            uid: 0,
            gid: 0,
            bytes: 0,
            needs: Default::default(),
            begins: false,
            nmigs: 0,
        };
        for peak in [0, 3 << 20, 157 << 20, 5 << 40] {
            let (bytes, is_forced) = (1 << 20, false);
            ReturnTerms {
                bytes,
                peak,
                is_forced,
            }
            .store(&mut offer);
            let terms = ReturnTerms::of(&offer).unwrap();
            assert_eq!((terms.bytes, terms.is_forced), (bytes, is_forced));
            assert!((peak..=peak + peak / 90).contains(&terms.peak), "{peak}");
        }
    }
}
