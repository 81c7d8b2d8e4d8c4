//! A guest on a CPU that differs from its home's: missing instructions, and libraries that select
//! instructions when they are loaded. The warden learns missing features from the reason of a return.

use std::io;

use iced_x86::{CpuidFeature, Decoder, DecoderOptions, Mnemonic};

use crate::guest::control::MigrationRequest;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current};
use crate::sys::stub::frame;
use crate::sys::{abi, mem};
use crate::syscall::GuestMemory;
use crate::wire::cpu::libraries::Library;
use crate::wire::cpu::{Cpu, FEATURES, numpy};
use crate::wire::ctl::FromHost;

const MAX_INSTRUCTION_LEN: usize = 15;

impl Current<'_> {
    /// Call before the threads of a new guest run, once writes to its memory are tracked.
    pub(crate) fn adapt_to_cpu(&mut self) -> io::Result<()> {
        let needs = self.program().cpu_needs().on(self.host().cpu());
        self.image_mut().program.needs = needs.into();
        (self.program()).import_cpu_state(self.tid().0, &mut |nr, args| self.inject(nr, args))
    }

    /// The reason to retry at home the instruction that has raised `SIGILL`, if it could work there.
    pub(crate) fn on_illegal_instruction(&mut self, address: u64) -> Option<String> {
        let needs = self.program().cpu_needs();
        if !needs.is_subset() && !needs.features().is_portable() {
            return None;
        }
        let mut code = [0; MAX_INSTRUCTION_LEN];
        let len = mem::read(self.tid().0, address, &mut code).unwrap_or(0);
        let lacking = self
            .host()
            .cpu()
            .lacks_features(&features_of(&code[..len])?);
        if let Some(lacking) = lacking.filter(|_| needs.is_subset()) {
            return Some(format!("faulted on a node that {lacking}"));
        }
        let pid = self.home().pid;
        self.control().send(&FromHost::SawMore { pid });
        Some("faulted; retrying the instruction at home".to_owned())
    }

    /// Sends the process home if a syscall would have a result there that this CPU cannot give.
    pub(crate) fn check_cpu_for(&mut self, call: &Syscall) -> io::Result<Option<Action>> {
        if !matches!(
            call.nr,
            abi::SYS_OPEN | abi::SYS_OPENAT | abi::SYS_SIGALTSTACK
        ) {
            return Ok(None);
        }
        let (needs, cpu) = (self.program().cpu_needs(), self.host().cpu());
        match (call.nr, call.args) {
            _ if !needs.is_subset() && needs.features() == cpu => Ok(None),
            (abi::SYS_OPEN, [path, flags, ..]) | (abi::SYS_OPENAT, [_, path, flags, ..]) => {
                // These are the dynamic linker's flags.
                match flags & (abi::O_ACCMODE | abi::O_CLOEXEC) == abi::O_CLOEXEC {
                    true => self.before_load(call, path),
                    false => Ok(None),
                }
            }
            (_, [stack, ..]) if self.has_more_registers() => {
                let stack = self.memory().read_vec(stack, size_of::<libc::stack_t>());
                let size = stack.map_or(0, |it| mem::word64(&it, 16));
                let why = "sets a signal stack that is too small for this CPU";
                Ok((1..frame::min_stack_size())
                    .contains(&size)
                    .then_some(Action::GoHome(why)))
            }
            _ => Ok(None),
        }
    }

    fn has_more_registers(&self) -> bool {
        self.host().cpu().state() & !self.program().cpu_needs().home_state() != 0
    }

    fn before_load(&mut self, call: &Syscall, path: u64) -> io::Result<Option<Action>> {
        let path = self
            .memory()
            .read_cstr(path, libc::PATH_MAX as usize)
            .unwrap_or_default();
        let path = String::from_utf8_lossy(&path);
        let name = path
            .trim_end_matches('\0')
            .rsplit('/')
            .next()
            .unwrap_or_default();
        let Some(library) = Library::at(name) else {
            return Ok(None);
        };
        let (mut needs, cpu) = (self.program().cpu_needs(), *self.host().cpu());
        needs.require_if_relevant(library.depends_on);
        self.image_mut().program.needs = needs.into();
        // Only the library's own features count, since it may have adopted hidden registers.
        let required = needs
            .features()
            .names()
            .filter(|it| library.depends_on.contains(it));
        if let Some(lacking) = cpu.lacks_features(&Cpu::of_names(required)) {
            self.go_home(call, &format!("loads {name} on a node that {lacking}"))?;
            Ok(Some(Action::Pending))
        } else if needs.must_load_at_home(library, &cpu) || self.is_unlimited_numpy(&path) {
            self.prefer_home(call, "loads a library that examines the CPU")
        } else {
            Ok(None)
        }
    }

    /// Whether `path` is a numpy that would select other instructions here than at home.
    fn is_unlimited_numpy(&self, path: &str) -> bool {
        let environment = || std::fs::read(format!("/proc/{}/environ", self.tid().0));
        self.program().cpu_needs().is_subset()
            && numpy::bypasses_hook(path)
            && !environment().is_ok_and(|it| numpy::needs_no_hook(&it, self.host().cpu()))
    }

    /// Returns home for a syscall that could also run here. The process may turn out to have
    /// registers that home lacks. It then repeats the syscall, and the result is `None`.
    pub(crate) fn prefer_home(
        &mut self,
        call: &Syscall,
        why: &'static str,
    ) -> io::Result<Option<Action>> {
        match (
            self.has_more_registers(),
            self.migration().has_return_failed(),
        ) {
            (false, _) => return Ok(Some(Action::GoHome(why))),
            (true, false) => self.reply_and_leave(
                call,
                -abi::ERESTARTNOINTR,
                MigrationRequest::ATTEMPT_HOME,
                why,
            )?,
            (true, true) => return Ok(None),
        }
        Ok(Some(Action::Pending))
    }
}

/// The known features that an instruction requires. `None` if it faults on every CPU.
fn features_of(code: &[u8]) -> Option<Cpu> {
    let instruction = Decoder::new(64, code, DecoderOptions::NONE).decode();
    let name = |feature: &CpuidFeature| match feature {
        CpuidFeature::SHA => Some("sha_ni"),
        CpuidFeature::PKU => Some("ospke"),
        CpuidFeature::MONITORX => Some("mwaitx"),
        CpuidFeature::CMPXCHG16B => Some("cx16"),
        _ => {
            let wanted = format!("{feature:?}").replace('_', "").to_lowercase();
            (FEATURES.iter().map(|it| it.name)).find(|it| it.replace('_', "") == wanted)
        }
    };
    let is_trap = matches!(
        instruction.mnemonic(),
        Mnemonic::Ud0 | Mnemonic::Ud1 | Mnemonic::Ud2
    );
    (!is_trap).then(|| Cpu::of_names(instruction.cpuid_features().iter().filter_map(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_name_their_features() {
        let names = |code: &[u8]| features_of(code).map(|it| Vec::from_iter(it.names()).join(" "));
        assert_eq!(names(b"\x0f\x38\xcb\xca").unwrap(), "sha_ni");
        assert_eq!(names(b"\x0f\x01\xfc").unwrap(), "clzero");
        assert_eq!(names(b"\x62\xf1\x7c\x48\x58\xc0").unwrap(), "avx512f");
        assert_eq!(
            names(b"\x62\xf2\x7d\x28\x8d\xc0").unwrap(),
            "avx512vl avx512vbmi"
        );
        assert_eq!(names(b"\x06").unwrap(), "");
        assert_eq!(names(b"\x0f\x0b"), None);
    }
}
