//! The environment variables by which libraries are told which CPU features to use. No I/O.
//!
//! Each value excludes all other features, also those that home lacks, so that a library makes the
//! same choice on a better node.

use crate::wire::cpu::needs::{AVX512_CORE, Limit};
use crate::wire::cpu::{Cpu, FEATURES, numpy};

pub(super) const TUNABLES: &str = "GLIBC_TUNABLES";
pub(super) const HWCAPS: &str = "glibc.cpu.hwcaps=";

/// Before glibc 2.33, these names had a suffix.
const OLD_HWCAPS: [&str; 7] = [
    "AVX", "AVX2", "FMA", "FMA4", "AVX512F", "AVX512DQ", "XSAVEC",
];

/// What happens if the user has set a variable.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Merge {
    /// It is left alone, also if the user has set this related variable.
    Keep(Option<&'static str>),
    /// The user's list follows ours after this separator, and so takes precedence.
    Prepend(&'static str),
}

pub(super) struct Variable {
    pub name: &'static str,
    pub value: String,
    pub merge: Merge,
}

/// The first value applies whose features are all present. An empty one leaves the variable unset.
type Choices = &'static [(&'static [&'static str], &'static str)];

const V2: &[&str] = &["ssse3", "sse4_1", "sse4_2", "popcnt"];
const V3: &[&str] = &["avx2", "fma", "f16c", "bmi1", "bmi2", "abm", "movbe"];
const V4: &[&str] = AVX512_CORE;

/// For libraries whose results depend on the choice.
#[rustfmt::skip]
const NUMERICAL: [(&str, Option<&str>, Choices); 7] = [
    // OpenBLAS 0.3.34 gives any kernel the block sizes of a Zen 4 if it finds that CPU's L2 size.
    // They overrun the stack of the AVX2 kernels.
    ("OPENBLAS_L2_SIZE", None, &[(&["avx512_bf16", "sse4a"], ""), (&[], "512")]),
    // Older versions would replace the names of newer cores by "Prescott".
    ("OPENBLAS_CORETYPE", None, &[
        (&["avx512_bf16"], ""), (V4, "SkylakeX"), (&["fma4"], ""), (&["avx2", "fma", "sse4a"], "Zen"),
        (&["avx2", "fma"], "Haswell"), (&["avx"], "Sandybridge"), (V2, "Nehalem"), (&[], "Prescott"),
    ]),
    ("MKL_ENABLE_INSTRUCTIONS", Some("MKL_CBWR"), &[
        (&["amx_bf16"], "AVX512_E4"), (&["avx512_bf16"], "AVX512_E3"), (V4, "AVX512"), (V3, "AVX2"), (&[], "SSE4_2"),
    ]),
    ("ATEN_CPU_CAPABILITY", None, &[(V4, "avx512"), (V3, "avx2"), (&[], "default")]),
    ("ONEDNN_MAX_CPU_ISA", Some("DNNL_MAX_CPU_ISA"), &[
        (&["amx_bf16"], "AVX512_CORE_AMX"), (&["avx512_bf16"], "AVX512_CORE_BF16"), (&["avx512_vnni"], "AVX512_CORE_VNNI"),
        (V4, "AVX512_CORE"), (&["avx_vnni"], "AVX2_VNNI"), (V3, "AVX2"), (&["avx"], "AVX"), (&[], "SSE41"),
    ]),
    // LLVM 11, which numba 0.56 uses, aborts on names such as "x86-64-v3".
    ("NUMBA_CPU_NAME", Some("NUMBA_CPU_FEATURES"), &[(V4, "skylake-avx512"), (V3, "haswell"), (V2, "nehalem"), (&[], "x86-64")]),
    // Without it, numba adds all features of the current CPU.
    ("NUMBA_CPU_FEATURES", Some("NUMBA_CPU_NAME"), &[(&[], "+sse2")]),
];

#[rustfmt::skip]
const TEXT_PARSERS: Choices = &[
    (&["avx512_vbmi2"], ""), (&["avx2", "bmi2", "pclmulqdq"], "haswell"), (&["sse4_2", "pclmulqdq"], "westmere"), (&[], "fallback"),
];

/// For libraries whose results do not.
#[rustfmt::skip]
const EXACT: [(&str, Option<&str>, Choices); 3] = [
    ("SIMDUTF_FORCE_IMPLEMENTATION", None, TEXT_PARSERS),
    ("SIMDJSON_FORCE_IMPLEMENTATION", None, TEXT_PARSERS),
    ("ARROW_USER_SIMD_LEVEL", None, &[(V4, ""), (V3, "AVX2"), (V2, "SSE4_2"), (&[], "NONE")]),
];

/// Every value applies whose features are not all present.
#[rustfmt::skip]
const JAVA: Choices = &[
    // The extensions of AVX-512 cannot be disabled separately.
    (&["avx512_vbmi2", "avx512_fp16"], "-XX:UseAVX=2"),
    (&["avx2"], "-XX:UseAVX=1"),
    (&["avx"], "-XX:UseAVX=0"),
    (&["sha_ni"], "-XX:-UseSHA"),
    (&["aes"], "-XX:-UseAES"),
    (&["pclmulqdq"], "-XX:-UseCLMUL"),
    (&["abm"], "-XX:-UseCountLeadingZerosInstruction"),
    (&["bmi1"], "-XX:-UseBMI1Instructions -XX:-UseCountTrailingZerosInstruction"),
    (&["bmi2"], "-XX:-UseBMI2Instructions"),
];

/// Go warns about a name that it does not know, so all features are disabled, and then these old
/// ones enabled.
#[rustfmt::skip]
const GO: [&str; 13] = [
    "sse3", "ssse3", "sse4_1", "sse4_2", "popcnt", "aes", "pclmulqdq", "avx", "avx2", "fma", "bmi1", "bmi2", "adx",
];

/// The variables other than glibc's for a job of `home` whose nodes all have `shared`.
pub(super) fn all(home: &Cpu, shared: &Cpu, limit: Limit) -> Vec<Variable> {
    let numerical = match limit {
        Limit::Portable => *shared,
        // SSE4a selects OpenBLAS's block sizes for AMD, whose kernels do not execute it.
        _ => Cpu::of_names(
            (shared.with_rounding_of(home).names()).chain(home.is_amd().then_some("sse4a")),
        ),
    };
    let mut all = Vec::new();
    let mut add = |name, value: String, merge| {
        all.extend((!value.is_empty()).then_some(Variable { name, value, merge }));
    };
    for (table, cpu) in [(&NUMERICAL[..], &numerical), (&EXACT, shared)] {
        for (name, related, choices) in table {
            let choice = choices.iter().find(|it| cpu.has_all(it.0));
            add(
                *name,
                choice.map_or("", |it| it.1).to_owned(),
                Merge::Keep(*related),
            );
        }
    }
    // numpy refuses to disable a feature for which it was compiled, which may be any of home's.
    let for_numpy = if limit == Limit::Portable {
        shared
    } else {
        home
    };
    add(
        numpy::VARIABLE,
        numpy::disabled(for_numpy),
        Merge::Keep(None),
    );
    add("OPENSSL_ia32cap", openssl(shared), Merge::Keep(None));
    add("GODEBUG", go(shared), Merge::Prepend(","));
    if limit == Limit::Portable {
        // The JVM reports this variable on standard error.
        add(
            "JAVA_TOOL_OPTIONS",
            disabled(JAVA, shared),
            Merge::Prepend(" "),
        );
        // This is the only limit that MKL accepts on an AMD CPU.
        if home.is_amd()
            && [V3, V4]
                .iter()
                .any(|it| home.has_all(it) && !shared.has_all(it))
        {
            add("MKL_CBWR", "COMPATIBLE".to_owned(), Merge::Keep(None));
        }
    }
    all
}

fn disabled(table: Choices, cpu: &Cpu) -> String {
    Vec::from_iter(table.iter().filter(|it| !cpu.has_all(it.0)).map(|it| it.1)).join(" ")
}

/// The value of `glibc.cpu.hwcaps`. XSAVEC is hidden only together with XSAVE, because
/// `image::format::resolver` replaces it.
pub(super) fn hwcaps(shared: &Cpu) -> String {
    let hidden = FEATURES.iter().filter_map(|it| match it.name {
        // memcpy selects AVX by this preference alone.
        "avx2" => (!shared.has_all(&["avx2"])).then_some("AVX2 AVX_Fast_Unaligned_Load"),
        "xsavec" => (!shared.has_all(&["xsave"])).then_some("XSAVE XSAVEC"),
        _ => Some(it.glibc).filter(|name| !name.is_empty() && !shared.has_all(&[it.name])),
    });
    let hidden = Vec::from_iter(hidden.flat_map(|it| it.split(' ')));
    let old = hidden.iter().filter(|it| OLD_HWCAPS.contains(it));
    let names = hidden
        .iter()
        .map(|it| format!("-{it}"))
        .chain(old.map(|it| format!("-{it}_Usable")));
    Vec::from_iter(names).join(",")
}

/// Masks for CPUID leaves 1 (EDX, ECX) and 7 (EBX, ECX). OpenSSL then ignores all later words.
fn openssl(shared: &Cpu) -> String {
    let mask = |word| {
        let hidden = FEATURES
            .iter()
            .filter(|it| it.word == word && !shared.has_all(&[it.name]));
        hidden.fold(0u64, |mask, it| mask | 1 << it.bit)
    };
    format!("~{:#x}:~{:#x}", mask(0) << 32, mask(1) | mask(2) << 32)
}

fn go(shared: &Cpu) -> String {
    let enabled = GO.iter().filter(|name| shared.has_all(&[name]));
    enabled.fold("cpu.all=off".to_owned(), |all, name| {
        format!("{all},cpu.{}=on", name.replace('_', ""))
    })
}
