//! Futex syscalls on forwarded memory. The deputy makes them, at the same addresses.

use crate::guest::host::Syscall;
use crate::guest::shm::syscalls::Use;
use crate::guest::task::{Action, Current, Progress};
use crate::sys::abi::{self, EFAULT};
use crate::sys::mem::word64;
use crate::syscall::futex::{self, Operation};
use crate::syscall::{Forward, GuestMemory, Plan};
use crate::wire::channel::INLINE_IN;

const TIMESPEC_LEN: usize = 16;
/// The size of `struct futex_waitv`, the offset of its address, and the most in one syscall.
const WAITV_LEN: usize = 24;
const WAITV_ADDRESS: usize = 8;
const WAITV_MAX: usize = 128;

/// The size of the array in the first argument, if there is one.
fn array_len(call: &Syscall) -> Option<usize> {
    match call.nr {
        abi::SYS_FUTEX_WAITV => Some(WAITV_LEN * WAITV_MAX.min(call.args[1] as u32 as usize)),
        abi::SYS_FUTEX_REQUEUE => Some(WAITV_LEN * 2),
        _ => None,
    }
}

/// The index and size of each argument that points to input.
fn inputs(call: &Syscall) -> impl Iterator<Item = (usize, usize)> {
    let timeout = futex::timeout_arg(call.nr, &call.args).map(|arg| (arg, TIMESPEC_LEN));
    timeout
        .into_iter()
        .chain(array_len(call).map(|len| (0, len)))
}

pub fn classify(current: &Current, call: &Syscall, operation: Operation) -> Use {
    let maps = current.forwarded_maps();
    if inputs(call).any(|(arg, len)| maps.overlaps(call.args[arg], len as u64)) {
        return Use::Unsupported("a futex argument");
    }
    let words = match array_len(call) {
        Some(len) => {
            let array = current.memory().read_vec(call.args[0], len);
            let address = |entry| word64(entry, WAITV_ADDRESS);
            Vec::from_iter(
                array
                    .as_deref()
                    .unwrap_or(&[])
                    .chunks(WAITV_LEN)
                    .map(address),
            )
        }
        None if futex::has_second_word(call.nr, &call.args) => vec![call.args[0], call.args[4]],
        None => vec![call.args[0]],
    };
    match words.iter().filter(|word| maps.contains(**word)).count() {
        0 => Use::None,
        _ if operation == Operation::Other => Use::Unsupported("a priority-inheritance mutex"),
        count if count < words.len() => Use::Unsupported("private futexes together with one"),
        _ => Use::Futex,
    }
}

pub fn forward(current: &mut Current, call: &Syscall) -> Action {
    let (base, mut args, mut input) = (current.deputy().base + INLINE_IN, call.args, Vec::new());
    for (arg, len) in inputs(call) {
        let Ok(bytes) = current.memory().read_vec(args[arg], len) else {
            return Action::error(EFAULT);
        };
        args[arg] = base + input.len() as u64;
        input.extend(bytes);
    }
    let plan = Plan::Forward(Forward::with_input(call.nr, args, base, input));
    let progress = Progress {
        uninterruptible: futex::operation(call.nr, &args) != Some(Operation::Wait),
        ..Progress::default()
    };
    Action::Execute(Box::new(plan), progress)
}
