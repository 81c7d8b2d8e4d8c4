//! What an offer announces beyond the published [`Offer`].

use super::node::Offer;

// Every release takes `Offer::bytes` for an estimate, which is otherwise a multiple of the page size.
// The lowest bits have had other meanings, and must not be reused.
const LIBRARIES: u64 = 1 << 8;
const POINTS: u64 = 1 << 9;
const INHERITED: u64 = 1 << 10;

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
}

impl Terms {
    pub fn of(offer: &Offer) -> Terms {
        Terms {
            bytes: offer.bytes & !(LIBRARIES | POINTS | INHERITED),
            has_libraries: offer.bytes & LIBRARIES != 0,
            wants_points: offer.bytes & POINTS != 0,
            has_inherited: offer.bytes & INHERITED != 0,
        }
    }

    pub fn update(offer: &mut Offer, change: impl FnOnce(&mut Terms)) {
        let mut terms = Terms::of(offer);
        change(&mut terms);
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        offer.bytes = terms.bytes
            | bit(terms.has_libraries, LIBRARIES)
            | bit(terms.wants_points, POINTS)
            | bit(terms.has_inherited, INHERITED);
    }
}
