//! A deputy's signals: its mask, its actions, and those that are given back to it.

use std::io;

use super::{Deputy, checked};
use crate::image::format::calls::words;
use crate::sys::abi;
use crate::wire::channel::{self, Request};

/// Signals come from a stub in so many rounds at most before its process goes on.
const MOST_ROUNDS: usize = 64;

impl Deputy {
    /// Sets the signal mask of the deputy, for good. All signals that it lets in come first, as its thread would take them one on top of the
    /// other: those beyond what the stub keeps, too, unless they never end.
    pub fn set_mask(&mut self, mask: u64) -> io::Result<()> {
        let request = Request {
            flags: channel::SET_MASK,
            nr: abi::SYS_RT_SIGPROCMASK,
            args: [abi::SIG_SETMASK, self.base + channel::INLINE_IN, 0, 8, 0, 0],
            in_len: 8,
            mask,
            ..Request::default()
        };
        for _ in 0..MOST_ROUNDS {
            let before = self.signals.len();
            checked(self.rpc(&request, &mask.to_le_bytes())?.0)?;
            if self.signals.len() == before {
                break;
            }
        }
        Ok(())
    }

    /// Has the deputy, thread `tid` of process `pid`, send this `siginfo` to itself, being the only sender from whom the kernel takes any.
    pub fn queue_signal(&mut self, pid: i32, tid: i32, info: &[u8]) -> io::Result<()> {
        let signo = u64::from(u32::from_le_bytes([info[0], info[1], info[2], info[3]]));
        let place = self.base + channel::INLINE_IN;
        let request = Request {
            nr: abi::SYS_RT_TGSIGQUEUEINFO,
            args: [pid as u64, tid as u64, signo, place, 0, 0],
            in_len: info.len() as u64,
            ..Request::default()
        };
        self.rpc(&request, info).map(drop)
    }

    /// The 64 signal actions of the deputy: handler, flags, restorer, mask.
    pub fn actions(&mut self) -> io::Result<Vec<[u64; 4]>> {
        let request = Request {
            flags: channel::GET_ACTIONS,
            out_ptr: self.base + channel::INLINE_IN,
            out_fixed: 64 * 32,
            ..Request::default()
        };
        let (_, out) = self.rpc(&request, &[])?;
        Ok(out.as_chunks::<32>().0.iter().map(|it| words(it)).collect())
    }

    /// Sets all 64 signal actions (SIGKILL's and SIGSTOP's are skipped).
    pub fn set_actions(&mut self, actions: &[[u64; 4]]) -> io::Result<()> {
        self.set_actions_and_read(actions, (0, 0)).map(drop)
    }

    /// The same, and gives so many bytes of its memory from this address on.
    pub fn set_actions_and_read(
        &mut self,
        actions: &[[u64; 4]],
        (out_ptr, out_fixed): (u64, u64),
    ) -> io::Result<Vec<u8>> {
        let input: Vec<u8> = actions
            .iter()
            .flatten()
            .flat_map(|word| word.to_le_bytes())
            .collect();
        let request = Request {
            flags: channel::SET_ACTIONS,
            in_len: input.len() as u64,
            in_ptr: 0,
            args: [self.base + channel::INLINE_IN, 0, 0, 0, 0, 0],
            out_ptr,
            out_fixed,
            ..Request::default()
        };
        let (set, out) = self.rpc(&request, &input)?;
        checked(set).map(|_| out)
    }
}
