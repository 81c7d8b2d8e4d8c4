//! The state of a process that depends on the CPU: registers, signal frames and the dynamic linker.
//!
//! Each node uses its own XSAVE layout. The sender adds the registers that hold values to the
//! process's requirements. The receiver checks these, and translates the state.

use std::io;

use crate::image::Program;
use crate::image::format::error::ImageError;
use crate::image::format::resolver::Linker;
use crate::image::format::saved_registers::SavedRegisters;
use crate::sys::stub::frame;
use crate::sys::{cpu, xsave};
use crate::wire::cpu::Cpu;
use crate::wire::cpu::needs::Needs;
use crate::wire::refusal::Refusal;

/// The only XSAVE component that holds a function's arguments and whose offset varies.
const ZMM_HI256: u64 = 1 << 6;

/// Executes a syscall in the stopped process.
pub(crate) type Syscall<'a> = &'a mut dyn FnMut(u64, [u64; 6]) -> io::Result<u64>;

impl Program {
    pub(crate) fn cpu_needs(&self) -> Needs {
        self.needs.into()
    }

    fn live_registers(&self) -> u64 {
        (self.threads.iter()).fold(0, |all, it| all | xsave::live(&it.xsave))
    }

    /// Prepares the image of the stopped process `pid` for another node.
    pub(crate) fn export_cpu_state(&mut self, pid: i32) -> Result<(), Refusal> {
        let mut needs = self.cpu_needs();
        if !needs.is_subset() {
            // The receiver may be of a release that does not translate.
            let fitted = self.fit_frames(pid, true).and_then(|()| self.fit_state());
            return fitted.map_err(Refusal::lasting);
        }
        let frames = SavedRegisters::find(pid, self);
        let live = (frames.iter()).fold(self.live_registers(), |all, it| all | it.live());
        needs.require_registers(live);
        needs.require((self.keys != 0).then_some("ospke"));
        self.needs = needs.into();
        match live & ZMM_HI256 {
            0 => Ok(()),
            _ => self.check_resolver(pid, |_| true),
        }
    }

    /// Like [`Program::export_cpu_state`], for a process at home, whose linker may be unpatched.
    pub(crate) fn export_cpu_state_from_home(&mut self, pid: i32) -> Result<(), Refusal> {
        if self.cpu_needs().is_subset() {
            self.check_resolver(pid, |linker| !linker.is_patched())?;
        }
        self.export_cpu_state(pid)
    }

    /// The registers that the dynamic linker saves for a microsecond are not translated.
    fn check_resolver(&self, pid: i32, applies: fn(&Linker) -> bool) -> Result<(), Refusal> {
        if let Some(linker) = Linker::of(pid, &self.areas)?.filter(applies) {
            for thread in &self.threads {
                if linker.is_resolving(thread)? {
                    return Err(Refusal::passing(ImageError::ResolvingSymbol));
                }
            }
        }
        Ok(())
    }

    /// Fails unless a home node with these XSAVE components can hold the process's registers.
    pub(crate) fn check_registers(&self, home_state: u64) -> Result<(), ImageError> {
        let needs = self.cpu_needs();
        let required = if needs.is_subset() {
            needs.features().state()
        } else {
            0
        };
        match (required | self.live_registers()) & !home_state {
            0 => Ok(()),
            missing => Err(ImageError::RegistersMissingAtHome(
                Vec::from_iter(Cpu::of_registers(missing).names()).join(" and "),
            )),
        }
    }

    /// Fails if signals that fitted on an alternate stack would overflow it on this CPU.
    pub(crate) fn check_altstacks(&self) -> Result<(), ImageError> {
        let is_smaller = |area: &[u8]| !xsave::is_local(area) && area.len() < cpu::xsave_size();
        let mut threads = self.threads.iter().filter(|it| is_smaller(&it.xsave));
        match threads.any(|it| (1..frame::min_stack_size()).contains(&it.altstack.2)) {
            true => Err(ImageError::SmallAltstack),
            false => Ok(()),
        }
    }

    /// Adapts the restored memory of the stopped process `pid` to this CPU.
    pub(crate) fn import_cpu_state(&self, pid: i32, syscall: Syscall) -> io::Result<()> {
        let is_local = self.threads.iter().all(|it| xsave::is_local(&it.xsave));
        if is_local && !self.cpu_needs().is_subset() {
            return Ok(());
        }
        if let Some(linker) = Linker::of(pid, &self.areas)? {
            linker.patch(syscall)?;
        }
        (SavedRegisters::find(pid, self).iter()).try_for_each(|it| it.translate(pid, syscall))
    }
}
