//! XSAVE areas in the standard format, and their translation between CPUs.
//!
//! Intel and AMD place the components after AVX at different offsets. The two layouts have no size
//! in common, so an area's length identifies its layout, also in stored images and signal frames.

use std::io;
use std::ops::Range;
use std::sync::LazyLock;

use super::cpu;
use super::mem::word64;

/// The x87 and SSE registers. A CPU without XSAVE has no more.
pub(crate) const FXSAVE_LEN: usize = 512;
/// The same with the XSAVE header.
const MIN_LEN: usize = 576;
/// The offsets of XCR0, as ptrace reports it, and of XSTATE_BV.
const ENABLED: usize = 464;
const IN_USE: usize = 512;
const X87_AND_SSE: u64 = 3;
const BNDCSR: usize = 4;
const PKRU: usize = 9;
/// Linux gives a new program access to protection key 0 only.
const DEFAULT_PKRU: u32 = 0x5555_5554;
const COMPONENTS: usize = 32;

/// The number and size of each component, and its offsets on Intel and AMD CPUs.
const KNOWN: [(usize, usize, [usize; 2]); 10] = [
    (2, 256, [576, 576]),
    (3, 64, [960, 0]),
    (BNDCSR, 64, [1024, 0]),
    (5, 64, [1088, 832]),
    (6, 512, [1152, 896]),
    (7, 1024, [1664, 1408]),
    (PKRU, 8, [2688, 2432]),
    (17, 64, [2752, 0]),
    (18, 8192, [2816, 0]),
    (19, 128, [960, 0]),
];

#[derive(Clone, Copy)]
enum Vendor {
    Intel,
    Amd,
}

/// A thread has values in these components, which the CPU does not have.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("it uses registers that this CPU does not have (XSAVE components {0:#x})")]
pub(crate) struct MissingRegisters(u64);

impl From<MissingRegisters> for io::Error {
    fn from(error: MissingRegisters) -> io::Error {
        io::Error::other(error)
    }
}

/// Where each component is. The range of an absent one is empty.
#[derive(Clone, Default)]
struct Layout([Range<usize>; COMPONENTS]);

/// CPUID is slow in a virtual machine.
static LOCAL: LazyLock<Layout> = LazyLock::new(|| {
    let mut layout = Layout::default();
    for number in extended(cpu::xfeatures()) {
        layout.0[number] =
            cpu::component_offset(number as u32) as usize..cpu::standard_size(1 << number);
    }
    layout
});

fn extended(components: u64) -> impl Iterator<Item = usize> {
    (2..COMPONENTS).filter(move |number| components & 1 << number != 0)
}

impl Layout {
    fn of_vendor(vendor: Vendor, components: u64) -> Layout {
        let mut layout = Layout::default();
        for (number, size, offsets) in KNOWN {
            let offset = offsets[vendor as usize];
            if offset != 0 && components & 1 << number != 0 {
                layout.0[number] = offset..offset + size;
            }
        }
        layout
    }

    /// A CPU with an unknown layout exchanges processes only with others that have the same.
    fn of_area(area: &[u8]) -> Layout {
        let offsets = extended(LOCAL.components()).map(|it| (it, LOCAL.0[it].start));
        let known = [Vendor::Intel, Vendor::Amd].map(|it| Layout::of_vendor(it, !0));
        let fits = |layout: &Layout| layout.0.iter().any(|it| it.end == area.len());
        (known.into_iter().find(fits))
            .filter(|_| is_known_layout(&Vec::from_iter(offsets)))
            .unwrap_or_else(|| LOCAL.clone())
    }

    fn components(&self) -> u64 {
        let present = extended(!0).filter(|number| !self.0[*number].is_empty());
        present.fold(X87_AND_SSE, |all, number| all | 1 << number)
    }

    fn len(&self) -> usize {
        self.0.iter().fold(MIN_LEN, |len, it| len.max(it.end))
    }

    fn get<'a>(&self, area: &'a [u8], number: usize) -> Option<&'a [u8]> {
        area.get(self.0[number].clone()).filter(|it| !it.is_empty())
    }

    fn convert(&self, area: &[u8]) -> Result<Vec<u8>, MissingRegisters> {
        let (source, mut converted) = (Layout::of_area(area), vec![0; self.len()]);
        let legacy = area.len().min(ENABLED);
        converted[..legacy].copy_from_slice(&area[..legacy]);
        let mut in_use = cpu::xsave_in_use(area) & X87_AND_SSE;
        for number in extended(cpu::xsave_in_use(area) & self.components()) {
            if let Some(registers) = source.get(area, number) {
                let target = converted[self.0[number].clone()].iter_mut();
                target.zip(registers).for_each(|(to, from)| *to = *from);
                in_use |= 1 << number;
            }
        }
        let had_keys = area.len() >= MIN_LEN && (word64(area, ENABLED) | in_use) & 1 << PKRU != 0;
        if !had_keys && !self.0[PKRU].is_empty() {
            converted[self.0[PKRU].start..][..4].copy_from_slice(&DEFAULT_PKRU.to_le_bytes());
            in_use |= 1 << PKRU;
        }
        converted[ENABLED..][..8].copy_from_slice(&self.components().to_le_bytes());
        converted[IN_USE..][..8].copy_from_slice(&in_use.to_le_bytes());
        match live(area) & !in_use {
            0 => Ok(converted),
            missing => Err(MissingRegisters(missing)),
        }
    }
}

/// Whether other CPUs can translate the areas of one with these component numbers and offsets.
pub(crate) fn is_known_layout(offsets: &[(usize, usize)]) -> bool {
    [Vendor::Intel, Vendor::Amd].into_iter().any(|vendor| {
        let layout = Layout::of_vendor(vendor, !0);
        (offsets.iter()).all(|(number, offset)| layout.0[*number].start == *offset)
    })
}

/// The components beyond SSE that hold values. A CPU may report one as in use although it is all
/// zeros. PKRU is omitted, because it matters only to a process that has allocated keys.
pub(crate) fn live(area: &[u8]) -> u64 {
    let layout = Layout::of_area(area);
    let is_zero = |registers: &[u8]| registers.iter().all(|byte| *byte == 0);
    // XSAVE leaves the rest of that component unchanged, which in a signal frame is old stack data.
    let saved = |number| match number {
        BNDCSR => layout.get(area, number)?.get(..16),
        _ => layout.get(area, number),
    };
    extended(cpu::xsave_in_use(area) & !(1 << PKRU))
        .filter(|number| !saved(*number).is_some_and(is_zero))
        .fold(0, |all, number| all | 1 << number)
}

/// Whether a CPU like this one has saved the area, and no component has been removed since.
pub(crate) fn is_local(area: &[u8]) -> bool {
    area.len() == LOCAL.len() && word64(area, ENABLED) == LOCAL.components()
}

/// Translates an XSAVE or FXSAVE area of any CPU for this one.
pub(crate) fn to_local(area: &[u8]) -> Result<Vec<u8>, MissingRegisters> {
    match is_local(area) {
        true => Ok(area.to_vec()),
        false => LOCAL.convert(area),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An area in which every byte of a component in use is that component's number.
    fn area(xcr0: u64, in_use: u64, components: &[(u8, Range<usize>)]) -> Vec<u8> {
        let mut area = vec![0; components.last().unwrap().1.end];
        area[..416].fill(1);
        area[ENABLED..][..8].copy_from_slice(&xcr0.to_le_bytes());
        area[IN_USE..][..8].copy_from_slice(&in_use.to_le_bytes());
        for (number, range) in components.iter().filter(|it| in_use & 1 << it.0 != 0) {
            area[range.clone()].fill(*number);
        }
        area
    }

    #[rustfmt::skip]
    fn ice_lake(in_use: u64) -> Vec<u8> {
        area(0x2e7, in_use, &[(2, 576..832), (5, 1088..1152), (6, 1152..1664), (7, 1664..2688), (9, 2688..2696)])
    }

    #[rustfmt::skip]
    fn genoa(in_use: u64) -> Vec<u8> {
        area(0x2e7, in_use, &[(2, 576..832), (5, 832..896), (6, 896..1408), (7, 1408..2432), (9, 2432..2440)])
    }

    #[test]
    fn registers_keep_their_values_between_vendors() {
        let [intel, amd] = [Vendor::Intel, Vendor::Amd].map(|it| Layout::of_vendor(it, 0x2e7));
        for in_use in [0x2e7, 0x2a3, 0x202, 0x47] {
            assert_eq!(amd.convert(&ice_lake(in_use)), Ok(genoa(in_use)));
            assert_eq!(intel.convert(&genoa(in_use)), Ok(ice_lake(in_use)));
            let sapphire = Layout::of_vendor(Vendor::Intel, 0x602e7);
            let there = sapphire.convert(&genoa(in_use)).unwrap();
            assert_eq!(
                (there.len(), amd.convert(&there)),
                (11008, Ok(genoa(in_use)))
            );
        }
    }

    #[test]
    fn the_padding_of_bndcsr_holds_no_value() {
        let mut saved = area(
            0x1f,
            0x13,
            &[(2, 576..832), (3, 960..1024), (4, 1024..1088)],
        );
        assert_eq!(live(&saved), 1 << BNDCSR);
        saved[1024..1040].fill(0);
        assert_eq!(live(&saved), 0);
    }

    #[test]
    fn only_components_without_values_are_dropped() {
        let rome = Layout::of_vendor(Vendor::Amd, 7);
        let mut wide = ice_lake(0x287);
        assert_eq!(rome.convert(&wide), Err(MissingRegisters(0x80)));
        wide[1664..2688].fill(0);
        assert_eq!(rome.convert(&wide), Ok(area(7, 7, &[(2, 576..832)])));
    }

    #[test]
    fn an_fxsave_area_gets_a_header_and_default_key_rights() {
        let mut expected = genoa(0x203);
        expected[2432..].copy_from_slice(&0x5555_5554u64.to_le_bytes());
        let converted = Layout::of_vendor(Vendor::Amd, 0x2e7).convert(&genoa(3)[..FXSAVE_LEN]);
        assert_eq!(converted, Ok(expected));
    }

    #[test]
    fn a_truncated_area_is_refused() {
        for len in [520, 576, 700, 832, 1500] {
            assert!(to_local(&genoa(0x2e7)[..len]).is_err(), "{len}");
        }
    }
}
