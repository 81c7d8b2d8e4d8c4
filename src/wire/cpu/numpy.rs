//! How numpy's choice of instructions is limited. No I/O.
//!
//! Each version warns about the feature names of the others, and a program may treat warnings as
//! errors. numpy's variable is therefore not in a job's environment. The Python hook sets it only
//! while it loads numpy, and filters the warning. Without the hook, numpy selects what it does at home.

use super::Cpu;
use super::needs::AVX512_CORE;

/// Holds the value of `NPY_DISABLE_CPU_FEATURES` for the hook.
pub(crate) const VARIABLE: &str = "MOS_NUMPY_DISABLE";
/// Begins the name of the library that selects the instructions.
pub(crate) const LIBRARY: &str = "_multiarray_umath";
/// Ends the directory in the path by which the hook loads that library.
const HOOK_MARKER: &str = "/././.";
const USER_VARIABLES: [&[u8]; 2] = [b"NPY_DISABLE_CPU_FEATURES=", b"NPY_ENABLE_CPU_FEATURES="];

/// Features, and the names that need all of them. numpy 2.4 has replaced most of its names by
/// `X86_V3` and `X86_V4`.
#[rustfmt::skip]
const NAMES: [(&[&str], &str); 6] = [
    (&["avx"], "AVX"),
    (&["avx2", "fma", "f16c", "bmi1", "bmi2", "abm", "movbe"], "F16C FMA3 AVX2 X86_V3"),
    (AVX512_CORE, "AVX512F AVX512CD AVX512_SKX X86_V4"),
    (&["avx512_vnni"], "AVX512_CLX"),
    (&["avx512_vbmi2"], "AVX512_CNL AVX512_ICL"),
    (&["avx512_fp16", "avx512_vbmi2"], "AVX512_SPR"),
];

/// The list of names that `cpu` cannot run. An empty list is a lone separator.
pub(crate) fn disabled(cpu: &Cpu) -> String {
    let lacking = NAMES.iter().filter(|it| !cpu.has_all(it.0));
    Vec::from_iter(lacking.map(|it| it.1)).join(" ") + ","
}

/// Whether `path` is that of numpy's library, and does not come from the hook.
pub(crate) fn bypasses_hook(path: &str) -> bool {
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    name.starts_with(LIBRARY) && !directory.ends_with(HOOK_MARKER)
}

/// Whether a process with this NUL-separated environment may load numpy on `node` without the hook.
pub(crate) fn needs_no_hook(environment: &[u8], node: &Cpu) -> bool {
    let value = |prefix: &[u8]| {
        let mut variables = environment.split(|byte| *byte == 0);
        let value = variables.find_map(|it| it.strip_prefix(prefix))?;
        str::from_utf8(value).ok().filter(|it| !it.is_empty())
    };
    let home = value(b"MOS_CPU=").and_then(|it| Cpu::from_text(it.split('/').next()?));
    USER_VARIABLES.iter().any(|it| value(it).is_some())
        || home.is_some_and(|home| disabled(&home) == disabled(node))
}
