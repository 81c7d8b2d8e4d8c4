//! The CPU features that the job's programs have turned out to use. Once a node has sent back or
//! refused one process, no other process of that program goes to such a node.

use std::collections::{BTreeSet, HashMap};
use std::os::unix::ffi::OsStringExt;

use super::Placement;
use crate::home::bound;
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::cpu::Cpu;
use crate::wire::cpu::needs::{self, Limit, Needs};

#[derive(Default)]
pub(super) struct UsedFeatures {
    by_program: HashMap<Vec<u8>, BTreeSet<&'static str>>,
    has_advised: bool,
    /// A node of an earlier release has refused a process that requires only some features.
    has_old_node: bool,
    /// The job has restarted processes, whose libraries have no names and cannot be examined.
    has_restart: bool,
}

impl Placement {
    fn program(&self, pid: Pid) -> Vec<u8> {
        let file = || std::fs::read_link(format!("/proc/{}/exe", procfs::living(pid.0))).ok();
        (self.sampler().and_then(|it| it.program(pid)))
            .unwrap_or_else(|| file().unwrap_or_default().into_os_string().into_vec())
    }

    pub(crate) fn on_restart(&mut self) {
        self.used_features.has_restart = true;
    }

    /// What a process at home requires, or the program that it is about to execute. `None` stands
    /// for all features of home.
    pub(crate) fn cpu_needs(&self, tree: &Tree, pid: Pid, executes: bool) -> Option<Cpu> {
        let job = tree.job();
        let mut needs = match job.portable {
            _ if tree.is(pid, Process::exceeded_cpu_mask) => return None,
            // procfs does not show the variables that mosrun has set.
            Some(first) if executes && pid == job.root => first.into(),
            _ if executes => bound::inherited_needs(pid.0, &job.cpu),
            _ => bound::needs(pid.0, &job.cpu),
        };
        if self.used_features.has_old_node && needs.limit() == Limit::Home {
            return None;
        }
        if self.used_features.has_restart && !executes {
            needs.require_if_relevant(&needs::CONDITIONAL);
        }
        let used = &self.used_features.by_program;
        if !used.is_empty() {
            needs.require(used.get(&self.program(pid)).into_iter().flatten().copied());
        }
        (needs != Needs::superset(&job.cpu)).then(|| needs.into())
    }

    /// Records the features that the reason for a return or refusal names. Returns advice for the
    /// user, once for the job.
    pub(crate) fn learn_cpu_needs(&mut self, tree: &Tree, pid: Pid, why: &str) -> Option<String> {
        if needs::is_from_earlier_release(why) {
            let advice = "a node runs an earlier release of mos; upgrade it to use unlike CPUs";
            return (!std::mem::replace(&mut self.used_features.has_old_node, true))
                .then(|| advice.to_owned());
        }
        // A program may probe for a feature that home lacks too.
        let features = needs::lacking_in(why).filter(|it| tree.job().cpu.has_all(&[it]));
        let features = Some(Vec::from_iter(features)).filter(|it| !it.is_empty())?;
        // Other processes are refused for features that they may never use.
        let home = &tree.job().cpu;
        if [Needs::superset(home), Needs::equal(home)].contains(&bound::needs(pid.0, home)) {
            return None;
        }
        let (program, used) = (self.program(pid), &mut self.used_features);
        used.by_program
            .entry(program)
            .or_default()
            .extend(&features);
        let feature = features.iter().find(|it| needs::affects_rounding(it))?;
        let may_help = Needs::from(tree.job().portable?).limit() != Limit::Portable;
        (may_help && !std::mem::replace(&mut used.has_advised, true)).then(|| {
            let name = procfs::comm(pid.0).unwrap_or_default();
            format!(
                "{name} cannot use the nodes that lack {feature}; {}",
                bound::ADVICE
            )
        })
    }
}
