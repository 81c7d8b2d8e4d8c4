//! Libraries that select instructions by CPUID, recognized by their file names.

use super::needs::{AVX512_CORE, LZCNT, ROUNDING};

/// Whether `home::bound::variables` can limit a library's selection.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Control {
    Variable,
    /// MKL ignores its variable on other CPUs.
    OnIntel,
    /// The variable has side effects, and is set only under `--portable`.
    IfPortable,
    None,
    /// It selects nothing beyond x86-64-v3.
    Unneeded,
}

pub(crate) struct Library {
    prefixes: &'static [&'static str],
    /// The features without which it would silently compute other results.
    pub depends_on: &'static [&'static str],
    pub control: Control,
}

#[rustfmt::skip]
const LIBRARIES: [Library; 8] = [
    Library {
        prefixes: &["_multiarray_umath", "libopenblas", "libscipy_openblas", "libblas.", "libcblas.", "libllvmlite"],
        depends_on: AVX512_CORE,
        control: Control::Variable,
    },
    Library { prefixes: &["libdnnl"], depends_on: ROUNDING, control: Control::Variable },
    Library { prefixes: &["libmkl_"], depends_on: AVX512_CORE, control: Control::OnIntel },
    Library { prefixes: &["libtorch_cpu"], depends_on: ROUNDING, control: Control::OnIntel },
    Library { prefixes: &["libjvm."], depends_on: &[], control: Control::IfPortable },
    Library {
        prefixes: &["libblis", "libjulia", "libtensorflow", "libjax_common", "xla_extension", "libonnxruntime", "onnxruntime_pybind", "libopencv_core", "cv2."],
        depends_on: AVX512_CORE,
        control: Control::None,
    },
    Library { prefixes: &["libavutil", "libx264", "libx265", "libcoreclr"], depends_on: LZCNT, control: Control::None },
    Library { prefixes: &["libzstd", "libnode", "libluajit"], depends_on: LZCNT, control: Control::Unneeded },
];

impl Library {
    pub(crate) fn at(path: &str) -> Option<&'static Library> {
        let name = path.rsplit('/').next().filter(|it| it.contains(".so"))?;
        let matches = |it: &&Library| it.prefixes.iter().any(|prefix| name.starts_with(prefix));
        LIBRARIES.iter().find(matches)
    }
}
