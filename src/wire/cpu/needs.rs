//! Which CPUs can run a process. No I/O.
//!
//! Published messages and checkpoints have a [`Cpu`] for this, so [`Needs`] converts to and from
//! one. An earlier release reads the first three rules as [`Rule::Superset`], and refuses the last.

use super::libraries::{Control, Library};
use super::names::{AMX, APX, AVX, AVX512};
use super::{Cpu, FEATURES, LEAST_STATE, MOVABLE, named};
use crate::sys::xsave;

/// x86-64-v3 and FMA4. Distributions compile for these, libm rounds differently without them, and
/// `lzcnt` and `tzcnt` do not fault where they are missing.
#[rustfmt::skip]
const BASELINE: [&str; 18] = [
    "sse3", "ssse3", "sse4_1", "sse4_2", "popcnt", "cx16", "lahf_lm", "xsave", "osxsave", "avx",
    "avx2", "fma", "f16c", "bmi1", "bmi2", "abm", "movbe", "fma4",
];

/// The features that only some libraries require. A node without them would give other results
/// instead of a fault. The order is part of the protocol.
#[rustfmt::skip]
pub(crate) const CONDITIONAL: [&str; 9] = [
    "avx512f", "avx512dq", "avx512cd", "avx512bw", "avx512vl", "avx512_bf16", "avx512_fp16",
    "amx_bf16", "abm",
];
/// x86-64-v4.
pub(crate) const AVX512_CORE: &[&str] = CONDITIONAL.split_at(5).0;
pub(super) const ROUNDING: &[&str] = CONDITIONAL.split_at(8).0;
pub(crate) const LZCNT: &[&str] = CONDITIONAL.split_at(8).1;

/// The feature that stands for each group of registers.
const REGISTERS: [(u64, &str); 4] = [
    (AVX & !LEAST_STATE, "avx"),
    (AVX512, "avx512f"),
    (AMX, "amx_tile"),
    (APX, "apx"),
];

/// The rule is stored in unused bits of this feature word, and home's registers above XCR0.
const RULE_WORD: usize = 9;
const RULE_SHIFT: u32 = 28;
const CONDITIONAL_SHIFT: u32 = 16;
const HOME_STATE_SHIFT: u32 = 32;

/// How a job's environment limits the features that its libraries select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    None,
    /// To those of all usable nodes, and those that determine home's numerical results.
    Home,
    /// To those of all nodes.
    Portable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// A node has all features of home, and the same XSAVE layout.
    Superset,
    /// It has no others either.
    Equal,
    /// Becomes `Subset` on an unlike node. The job had none when it started.
    Deferred,
    /// A node has the listed features. The process returns home for any other.
    Subset {
        limit: Limit,
        /// The XCR0 of home.
        home_state: u64,
        /// A bit for each of [`CONDITIONAL`] that a library may come to require.
        conditional: u32,
    },
}

/// What a process requires of a node's CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Needs {
    cpu: Cpu,
    rule: Rule,
}

impl Cpu {
    pub(crate) fn has_all(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.has_named(name) == Some(true))
    }

    /// No Intel CPU has SSE4a.
    pub(crate) fn is_amd(&self) -> bool {
        self.has_all(&["sse4a"])
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        FEATURES.iter().filter(|it| self.has(it)).map(|it| it.name)
    }

    /// These features and their registers, without an XSAVE layout.
    pub(crate) fn of_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Cpu {
        let mut cpu = Cpu::default();
        for feature in names.into_iter().filter_map(named) {
            cpu.words[feature.word] |= 1 << feature.bit;
            cpu.xcr0 |= feature.state;
        }
        cpu.settled()
    }

    /// The features that a job of this node lets its libraries select.
    pub(crate) fn shared_with(&self, nodes: &[Cpu], limit: Limit) -> Cpu {
        let baseline = Needs::baseline(self);
        let is_usable = |node: &&Cpu| limit == Limit::Portable || baseline.unmet_by(node).is_none();
        let usable = Vec::from_iter(nodes.iter().filter(is_usable));
        let is_shared = |name: &&str| usable.iter().all(|node| node.has_all(&[name]));
        Cpu::of_names(self.names().filter(is_shared))
    }

    /// Adds the features that determine the numerical results of `home`.
    pub(crate) fn with_rounding_of(&self, home: &Cpu) -> Cpu {
        Cpu::of_names((self.names()).chain(home.names().filter(|it| ROUNDING.contains(it))))
    }

    /// The features to which these XSAVE components belong.
    pub(crate) fn of_registers(components: u64) -> Cpu {
        Cpu::of_names(
            REGISTERS
                .iter()
                .filter(|it| it.0 & components != 0)
                .map(|it| it.1),
        )
    }

    fn has_known_layout(&self) -> bool {
        let offsets = MOVABLE.iter().zip(self.offsets).filter(|it| it.1 != 0);
        xsave::is_known_layout(&Vec::from_iter(
            offsets.map(|(number, offset)| (*number as usize, usize::from(offset))),
        ))
    }
}

/// The features in a message that contains the result of [`Cpu::lacks`].
pub(crate) fn lacking_in(message: &str) -> impl Iterator<Item = &'static str> {
    let list = message.split_once(" lacks ").map_or("", |it| it.1);
    (list.split_whitespace()).map_while(|word| Some(named(word.trim_end_matches(','))?.name))
}

/// Whether a refusal has taken the encoding of [`Rule::Subset`] for registers.
pub(crate) fn is_from_earlier_release(message: &str) -> bool {
    message.contains(&format!("lacks register state {HOME_STATE_SHIFT} "))
}

/// Whether `--portable` would let a library do without this feature.
pub(crate) fn affects_rounding(feature: &str) -> bool {
    ROUNDING.contains(&feature)
}

impl Needs {
    pub(crate) fn superset(&cpu: &Cpu) -> Needs {
        let rule = Rule::Superset;
        Needs { cpu, rule }
    }

    pub(crate) fn equal(&cpu: &Cpu) -> Needs {
        let rule = Rule::Equal;
        Needs { cpu, rule }
    }

    pub(crate) fn deferred(&cpu: &Cpu) -> Needs {
        let rule = Rule::Deferred;
        Needs { cpu, rule }
    }

    /// For a process whose glibc selects only `visible` features.
    pub(crate) fn subset(home: &Cpu, visible: &Cpu, limit: Limit) -> Needs {
        if !home.has_known_layout() {
            return Needs::superset(home);
        }
        // `image::format::resolver` removes glibc's only use of XSAVEC.
        let required = FEATURES.iter().filter(|it| {
            let in_glibc = !it.glibc.is_empty() && it.name != "xsavec";
            visible.has(it) && (in_glibc || BASELINE.contains(&it.name))
        });
        let applies = |name: &str| {
            home.has_all(&[name]) && !(limit == Limit::Portable && affects_rounding(name))
        };
        let bits = (0..).zip(CONDITIONAL).filter(|it| applies(it.1));
        Needs {
            cpu: Cpu::of_names(required.map(|it| it.name)),
            rule: Rule::Subset {
                limit,
                home_state: home.xcr0,
                conditional: bits.fold(0, |all, (bit, _)| all | 1 << bit),
            },
        }
    }

    /// The least that any job of `home` requires without `--portable`.
    pub(crate) fn baseline(home: &Cpu) -> Needs {
        let visible = Cpu::of_names(home.names().filter(|it| BASELINE.contains(it)));
        Needs::subset(home, &visible, Limit::Home)
    }

    /// Records registers that home has although its configuration hides them.
    pub(crate) fn with_home_state(mut self, state: u64) -> Needs {
        if let Rule::Subset { home_state, .. } = &mut self.rule {
            *home_state |= state;
        }
        self
    }

    /// The form that applies on `node`.
    pub(crate) fn on(self, node: &Cpu) -> Needs {
        match self.rule {
            Rule::Deferred if *node != self.cpu => Needs::subset(&self.cpu, &self.cpu, Limit::None),
            _ => self,
        }
    }

    /// Whether the process may run on nodes that lack features of its home.
    pub(crate) fn is_subset(&self) -> bool {
        matches!(self.rule, Rule::Subset { .. })
    }

    pub(crate) fn limit(&self) -> Limit {
        match self.rule {
            Rule::Subset { limit, .. } => limit,
            _ => Limit::None,
        }
    }

    /// Whether a program that starts on a node would select features that its home lacks.
    pub(crate) fn adopts_features(&self) -> bool {
        self.limit() == Limit::None
    }

    /// The XSAVE components with which the process can return home.
    pub(crate) fn home_state(&self) -> u64 {
        match self.rule {
            Rule::Subset { home_state, .. } => home_state,
            _ => self.cpu.xcr0,
        }
    }

    pub(crate) fn features(&self) -> &Cpu {
        &self.cpu
    }

    /// Adds features. The other rules already include all that home has.
    pub(crate) fn require<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        for name in names {
            match self.rule {
                Rule::Subset { .. } => {
                    self.cpu = Cpu::of_names(self.cpu.names().map(|it| it as &str).chain([name]));
                }
                Rule::Deferred => self.rule = Rule::Superset,
                _ => {}
            }
        }
    }

    pub(crate) fn require_registers(&mut self, components: u64) {
        self.require(Cpu::of_registers(components).names());
    }

    /// Adds those of `names` on which the results of this job depend.
    pub(crate) fn require_if_relevant(&mut self, names: &[&str]) {
        if let Rule::Subset { conditional, .. } = self.rule {
            let relevant = (0..).zip(CONDITIONAL);
            let relevant = relevant.filter(|it| conditional & 1 << it.0 != 0);
            self.require(relevant.map(|it| it.1).filter(|it| names.contains(it)));
        }
    }

    /// Whether `library` could select features on `node` that home lacks.
    pub(crate) fn must_load_at_home(&self, library: &Library, node: &Cpu) -> bool {
        let is_wider = node.xcr0 & (AVX | AVX512) & !self.home_state() != 0;
        match (self.limit(), library.control) {
            (_, Control::Unneeded) => false,
            (Limit::None, _) => self.is_subset() || is_wider,
            (_, Control::Variable) | (Limit::Portable, Control::IfPortable) => false,
            (_, Control::OnIntel) => is_wider && node.is_amd(),
            // At home it would select more than the other nodes have.
            (Limit::Portable, Control::None) => is_wider,
            (Limit::Home, Control::None | Control::IfPortable) => true,
        }
    }

    /// Like [`Needs::unmet_by`], for a checkpoint, which this release is sure to translate.
    pub(crate) fn unmet_at_restart(&self, node: &Cpu) -> Option<String> {
        match node.has_known_layout() && self.cpu.has_known_layout() {
            true => node.lacks_features(&self.cpu),
            false => self.unmet_by(node),
        }
    }

    /// Why `node` cannot run the process, as the continuation of "node N ...".
    pub(crate) fn unmet_by(&self, node: &Cpu) -> Option<String> {
        let needs = self.on(node);
        match needs.rule {
            Rule::Subset { .. } if node.has_known_layout() => node.lacks_features(&needs.cpu),
            Rule::Subset { .. } => Some("has an unknown XSAVE layout".to_owned()),
            rule => (node.lacks_features(&needs.cpu))
                .or_else(|| node.differs_in_layout(&needs.cpu))
                .or_else(|| {
                    let more = node
                        .shows_more(&needs.cpu)
                        .filter(|_| rule == Rule::Equal)?;
                    Some(format!("differs from the home node in {more}"))
                }),
        }
    }
}

const LIMITS: [Limit; 3] = [Limit::None, Limit::Home, Limit::Portable];

impl From<Needs> for Cpu {
    fn from(Needs { mut cpu, rule }: Needs) -> Cpu {
        let tag = match rule {
            Rule::Superset => 0,
            Rule::Equal => 1,
            Rule::Deferred => 2,
            Rule::Subset {
                limit,
                home_state,
                conditional,
            } => {
                cpu.xcr0 |= home_state << HOME_STATE_SHIFT;
                cpu.words[RULE_WORD] |= conditional << CONDITIONAL_SHIFT;
                3 + limit as u32
            }
        };
        cpu.words[RULE_WORD] |= tag << RULE_SHIFT;
        cpu
    }
}

impl From<Cpu> for Needs {
    fn from(mut cpu: Cpu) -> Needs {
        let word = cpu.words[RULE_WORD];
        cpu.words[RULE_WORD] &= (1 << CONDITIONAL_SHIFT) - 1;
        let rule = match word >> RULE_SHIFT {
            1 => Rule::Equal,
            2 => Rule::Deferred,
            tag @ 3..=5 => {
                let home_state = cpu.xcr0 >> HOME_STATE_SHIFT;
                cpu.xcr0 &= (1 << HOME_STATE_SHIFT) - 1;
                Rule::Subset {
                    limit: LIMITS[tag as usize - 3],
                    home_state,
                    conditional: word >> CONDITIONAL_SHIFT & ((1 << CONDITIONAL.len()) - 1),
                }
            }
            _ => Rule::Superset,
        };
        Needs { cpu, rule }
    }
}

#[cfg(test)]
pub(crate) mod tests;
