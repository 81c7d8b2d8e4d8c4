//! Calls that are made inside a process by whoever holds it.

use std::io;

use crate::sys::inject::Injector;
use crate::sys::mem;

/// A call that tells something; argument number `at`, if there is one, is to point to room for a [`Reply`]'s words.
#[derive(Clone, Copy, Debug)]
pub struct Question {
    pub nr: u64,
    pub args: [u64; 6],
    pub at: Option<usize>,
}

/// Its raw result, and what it has stored.
pub type Reply = (i64, [u64; 4]);

/// Calls made inside the process, by injection or by a stub's channel.
pub trait Calls {
    /// Makes calls, one after the other.
    fn ask(&mut self, questions: &[Question]) -> io::Result<Vec<Reply>>;

    /// Makes a call; its raw result, `-errno` on failure.
    fn raw_call(&mut self, nr: u64, args: [u64; 6]) -> io::Result<i64>;

    /// Makes a call whose argument number `at` points to `len` bytes for its output; gives them too.
    fn call_out(
        &mut self,
        nr: u64,
        args: [u64; 6],
        at: usize,
        len: u64,
    ) -> io::Result<(i64, Vec<u8>)>;
}

/// Calls in a stopped guest (or any stopped process with a gadget and a page to write to).
pub struct Injected {
    injector: Injector,
    scratch: u64,
}

impl Injected {
    /// `scratch`: a writable page that is not the program's.
    pub fn new(injector: Injector, scratch: u64) -> Injected {
        Injected { injector, scratch }
    }
}

impl Calls for Injected {
    fn ask(&mut self, questions: &[Question]) -> io::Result<Vec<Reply>> {
        let answer = |question: &Question| match question.at {
            Some(at) => {
                let (value, out) = self.call_out(question.nr, question.args, at, 32)?;
                Ok((value, words(&out)))
            }
            None => Ok((self.raw_call(question.nr, question.args)?, [0; 4])),
        };
        questions.iter().map(answer).collect()
    }

    fn raw_call(&mut self, nr: u64, args: [u64; 6]) -> io::Result<i64> {
        Ok(self.injector.raw_call(nr, args)? as i64)
    }

    fn call_out(
        &mut self,
        nr: u64,
        mut args: [u64; 6],
        at: usize,
        len: u64,
    ) -> io::Result<(i64, Vec<u8>)> {
        let mut out = vec![0; len as usize];
        args[at] = self.scratch;
        let value = self.raw_call(nr, args)?;
        mem::read_exact(self.injector.pid()?, self.scratch, &mut out)?;
        Ok((value, out))
    }
}

/// The first four words of what a call has stored.
pub fn words(bytes: &[u8]) -> [u64; 4] {
    let mut words = [0; 4];
    for (word, bytes) in words.iter_mut().zip(bytes.as_chunks::<8>().0) {
        *word = u64::from_le_bytes(*bytes);
    }
    words
}
