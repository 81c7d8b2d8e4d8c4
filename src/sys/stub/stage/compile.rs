//! Compiles the second stage, for `build.rs` and for the tests of other compiler options.

use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

use super::relocate::relocated;

pub const SOURCE: &str = "src/sys/stub/stage";
/// Above 4 GiB, so that the linker rejects an absolute address of 32 bits.
const ADDRESSES: [u64; 2] = [1 << 32, 2 << 32];

/// The second stage as it would run at address 0.
pub struct Stage {
    pub code: Vec<u8>,
    /// The offsets of the 64-bit words to which its address must be added.
    pub pointers: Vec<usize>,
}

/// `options` override those for optimization. `out` is a directory for temporary files.
///
/// # Errors
///
/// If a tool fails, or the result has over `capacity` bytes.
pub fn compile(rustc: &str, options: &[&str], out: &Path, capacity: u64) -> io::Result<Stage> {
    run(Command::new(rustc)
        .args(["--edition=2024", "--crate-type=staticlib", "--cfg=stage"])
        // LTO removes the formatting of panic messages from `core`.
        .args(["-Copt-level=s", "-Clto=fat", "-Ccodegen-units=1"])
        // With RELRO, calls would go through a GOT.
        .args([
            "-Cpanic=abort",
            "-Crelocation-model=pie",
            "-Crelro-level=off",
        ])
        .args(options)
        .args([&format!("{SOURCE}/standalone.rs"), "-o"])
        .arg(out.join("stage.a")))?;
    let (mut code, moved) = (link(out, ADDRESSES[0])?, link(out, ADDRESSES[1])?);
    if code.len() as u64 > capacity {
        return Err(io::Error::other(format!(
            "the stub's second stage has {} bytes, but only {capacity} fit; shorten {SOURCE}, or use another version of Rust",
            code.len()
        )));
    }
    // The words in which the two differ are the pointers.
    let mut pointers = Vec::new();
    for (index, word) in code.as_chunks_mut().0.iter_mut().enumerate() {
        if moved.get(index * 8..index * 8 + 8) != Some(word) {
            *word = (u64::from_le_bytes(*word).wrapping_sub(ADDRESSES[0])).to_le_bytes();
            pointers.push(index * 8);
        }
    }
    match relocated(&code, &pointers, ADDRESSES[1]) == moved {
        true => Ok(Stage { code, pointers }),
        false => Err(io::Error::other(
            "the stub's second stage has an absolute address that is not an aligned pointer",
        )),
    }
}

/// Links what [`compile`] has left in `out` to run at `address`.
pub fn link(out: &Path, address: u64) -> io::Result<Vec<u8>> {
    // With binary output, the linker would neither remove unused sections nor make a GOT.
    run(c_compiler()
        .args(["-nostdlib", "-static", "-no-pie"])
        .arg("-Wl,--build-id=none,--gc-sections,--no-relax")
        .arg(format!("-Wl,--defsym=ADDRESS={address:#x}"))
        .args([&format!("-Wl,-T,{SOURCE}/stage.ld"), "-o"])
        .args([out.join("stage.elf"), out.join("stage.a")]))?;
    let elf = fs::read(out.join("stage.elf"))?;
    let segment = first_segment(&elf).map(<[u8]>::to_vec);
    segment.ok_or_else(|| io::Error::other("stage.elf has no segment"))
}

fn first_segment(elf: &[u8]) -> Option<&[u8]> {
    const E_PHOFF: usize = 32;
    const P_OFFSET: usize = 8;
    const P_FILESZ: usize = 32;
    let word = |at| Some(usize::from_le_bytes(*elf.get(at..)?.first_chunk()?));
    let header = word(E_PHOFF)?;
    elf.get(word(header + P_OFFSET)?..)?
        .get(..word(header + P_FILESZ)?)
}

pub fn c_compiler() -> Command {
    Command::new(env::var_os("CC").unwrap_or_else(|| "cc".into()))
}

pub fn run(command: &mut Command) -> io::Result<()> {
    match command.status()?.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("{command:?} failed"))),
    }
}
