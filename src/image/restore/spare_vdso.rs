//! A process that restarts under another kernel keeps calling a copy of its old vDSO. That is ordinary
//! memory from then on. The new kernel's vDSO goes to an unused address, for the sake of movers.

use crate::image::{Area, Kind, Program};

/// The distance between the candidates, which lie below the stub.
const STEP: u64 = 1 << 30;

/// The vDSO and its data pages among `own`, moved to a range that `program` does not use.
pub(super) fn place(own: &[Area], program: &Program) -> Option<Vec<Area>> {
    let is_kernels = |it: &&Area| matches!(it.kind, Kind::Vdso | Kind::Vvar);
    let own = Vec::from_iter(own.iter().filter(is_kernels));
    let (start, end) = (own.first()?.start, own.last()?.end);
    let is_free = |at: &u64| {
        let mut used = program.areas.iter();
        used.all(|it| it.end <= *at || at + (end - start) <= it.start)
    };
    let mut candidates = (1..).map_while(|step| program.stub.checked_sub(step * STEP));
    let to = candidates.find(is_free)?;
    let moved = |it: &Area| Area {
        start: to + (it.start - start),
        end: to + (it.end - start),
        ..it.clone()
    };
    Some(own.into_iter().map(moved).collect())
}
