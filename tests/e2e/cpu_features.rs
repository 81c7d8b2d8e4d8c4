//! Jobs that use nodes with unlike CPUs. Hidden features still execute, so missing instructions and
//! other XSAVE layouts are left to `tests/system/cpus.rs`.

use crate::support::{compile, scripts};

const PRELUDE: &str = r#"
cd $MOSIX_ROOT; export XDG_CACHE_HOME=$PWD/cache
hides() { node=$1; shift; mos at $node sh -c "echo $* >\$MOSIX_ROOT/etc/mosix/hidefeatures; mossetpe" || fail mossetpe; }
gives() { want=$1; shift; got=$("$@" 2>errors); [ "$got" = "$want" ] || fail "$*: $got, not $want: $(cat errors)"; }
library() { echo "$2" | gcc -shared -O1 -mlzcnt -xc -o $1 - || fail gcc; }
grep -qw avx2 /proc/cpuinfo || skip AVX2
"#;

fn run(script: &str) {
    let probe = compile::gcc("cpus/probe.c", &["-fno-builtin", "-lm", "-Wl,-z,lazy"]);
    scripts::playground(3, &format!("probe={}{PRELUDE}{script}", probe.display()));
}

#[test]
fn live_registers_return_home_and_go_only_where_they_fit() {
    run(r#"
        hides 3 avx
        gives "2 0 ok;" mosrun --portable $probe 2 ymm 0
        gives "2 0 ok;" mosrun --portable $probe 2 ymm forced
        gives "2 refused 0 ok;" mosrun --portable $probe 2 ymm signal altstack 3 0
        gives "3 0 refused 2 ok;" mosrun --portable $probe 3 0 ymm 3 2
        gives "2 ok;" mosrun --portable -C saved $probe 2 ymm signal checkpoint
        gives "ok;" mosrun -R saved.1
        if grep -qw avx512f /proc/cpuinfo; then
            gives "2 refused 0 2 0 ok;" mosrun --portable $probe 2 zmm signal 3 0 2 forced
        fi
    "#);
}

#[test]
fn an_unused_feature_idles_no_node() {
    run(r#"
        all_cpus=$(mos at 2 mos nproc)
        mosrun --workers env | grep -e GLIBC_TUNABLES -e NPY_ && fail "equal CPUs were limited"
        hides 2 rdrand xsavec
        until_ok sh -c 'mosrun -b env | grep GLIBC_TUNABLES'
        gives $all_cpus mos nproc
        gives $all_cpus mosrun --workers printenv MOS_WORKERS
        gives "2 2 0 0 ok;" mosrun -b $probe 2 bind 0 bind
        gives "2 ok;" mosrun --workers -2 $probe bind
        gives "refused ok;" mosrun $probe 2
        gives "refused ok;" mosrun -b --no-portable $probe 2
        gives "refused ok;" mosrun --workers env -i $probe 2
        gives "" mosrun -b mosrun --no-portable printenv GLIBC_TUNABLES NUMBA_CPU_NAME
        gives "" mosrun -b mosrun -E -2 printenv GLIBC_TUNABLES NUMBA_CPU_NAME
        # It is treated as a compiler that describes the CPU.
        gives "refused 3 0 ok;" mosrun --workers $probe 2 3 -march=native
    "#);
}

#[test]
fn workers_start_on_better_and_on_lesser_nodes() {
    let job = crate::support::source("workers/placed.py");
    let script = format!(
        r#"{PRELUDE}
        hides 1 aes; hides 2 aes rdrand
        until_ok sh -c 'mosrun -b env | grep GLIBC_TUNABLES'
        mos at 2 mosctl stay; mos at 3 mosctl stay
        MOS_PROGRAMS= mosrun --workers $(python) {} spawn 6 0 >out
        gives "nodes 0 0 2 2 3 3 migrations 1 parent 0" head -n 1 out
        "#,
        job.display()
    );
    scripts::placing(&["-n", "3", "--cpus", "0", "--memory", "4000"], &script);
}

#[test]
fn a_library_that_has_no_limit_is_loaded_at_home() {
    run(r#"
        library libopenblas.so ""; cp libopenblas.so libjvm.so
        mkfifo input; exec 7<>input
        mosrun --workers $probe wait 2 ./libopenblas.so 2 <input >out & job=$!
        until_ok grep waiting out
        # The cluster had no such node when the job started.
        hides 2 rdrand; echo >&7; wait $job
        gives "waiting 0 2 0 2 ok;" cat out
        until_ok sh -c 'mosrun -b env | grep GLIBC_TUNABLES'
        gives "2 2 0 ok;" mosrun --workers $probe 2 ./libopenblas.so ./libjvm.so
        gives "2 2 ok;" mosrun --portable $probe 2 ./libjvm.so
    "#);
}

#[test]
fn an_instruction_that_would_not_fault_is_required() {
    run(r#"
        hides 2 abm
        until_ok sh -c 'mosrun --workers true 2>&1 | grep "lacks abm"'
        library own.so "int zeros(int x) { return __builtin_clz(x); }"; cp own.so libzstd.so
        gives "refused ok;" mosrun --workers $probe 2
        [ "$(grep -c 'lacks abm; --portable' errors)" = 1 ] || fail "$(cat errors)"
        gives "0 refused 3 ok;" mosrun --portable $probe ./own.so 2 3
        gives "2 0 3 ok;refused 0 3 ok;" mosrun --portable $probe twice 2 ./libzstd.so 3
    "#);
}

#[test]
fn numpy_accepts_its_limits_without_a_warning() {
    run(r#"
        /usr/bin/python3 -c "import numpy" || skip python3-numpy
        hides 2 rdrand avx512_vbmi2
        for option in --workers --portable; do
            for python in /usr/bin/python3 "/usr/bin/python3 -I" "env PYTHONPATH=src /usr/bin/python3"; do
                gives 4.0 mosrun $option $python -W error -c "import numpy; print(numpy.ones(4).sum())"
            done
        done
    "#);
}

#[test]
fn numpy_is_limited_by_the_hook_or_else_selects_as_at_home() {
    run(r#"
        /usr/bin/python3 -c "import numpy" || skip python3-numpy
        hides 2 rdrand; hides 3 movbe
        until_ok sh -c 'mosrun --portable printenv MOS_NUMPY_DISABLE | grep AVX2'
        export OPENBLAS_NUM_THREADS=1
        job='import ctypes, numpy, sys
core = sys.modules.get("numpy._core._multiarray_umath") or sys.modules["numpy.core._multiarray_umath"]
has = core.__cpu_features__
print(ctypes.CDLL(None).open(b"/proc/self/whereami", 0), has.get("X86_V3", has["AVX2"]))'
        gives "3 False" mosrun --portable -3 /usr/bin/python3 -W error -c "$job"
        gives "2 True" mosrun --portable -2 /usr/bin/python3 -I -W error -c "$job"
        gives "0 True" mosrun --portable -3 /usr/bin/python3 -I -W error -c "$job"
        # It has not selected yet.
        library _multiarray_umath.so ""; cp _multiarray_umath.so _umath_linalg.so
        gives "0 refused 0 2 ok;" mosrun --portable env -u PYTHONPATH $probe ./_multiarray_umath.so 2 ./_umath_linalg.so 2
        gives "0 2 ok;" mosrun --portable $probe ./_multiarray_umath.so 2
    "#);
}

#[test]
fn a_portable_job_binds_lazily() {
    run(r#"
        hides 2 rdrand
        library lazy.so "void missing(void); void unused(void) { missing(); }"
        gives "2 ok;" mosrun --portable env LD_PRELOAD=./lazy.so $probe 2
    "#);
}

#[test]
fn mosrun_and_check_name_another_seccomp_listener() {
    let listener = compile::gcc("cpus/listener.c", &[]);
    run(&format!(
        r#"
        for command in "mosrun true" "mosrun --no-intercept true" "mos check"; do
            {} $command >out 2>&1 && fail "$command succeeded"
            grep -q "another seccomp listener.*WSL2.*networkingMode=nat" out || fail "$(cat out)"
        done
        for job in "" mosrun "mosrun --no-intercept" "mosrun mosnative"; do
            $job mos check | grep -q "^ok seccomp listener" || fail "within: $job"
        done
        "#,
        listener.display()
    ));
}
