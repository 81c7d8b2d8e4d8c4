use super::*;
use crate::wire::cpu::needs::tests::model;

fn environment(variables: &[(&str, &str)]) -> Environment {
    variables
        .iter()
        .map(|it| (it.0.into(), it.1.into()))
        .collect()
}

fn exported(home: &str, server: &str, limit: Limit, mut environment: Environment) -> Environment {
    let (home, server) = (model(home), model(server));
    let shared = home.shared_with(&[server], limit);
    Selection {
        home,
        shared,
        limit,
    }
    .export(home != server, &mut environment);
    environment
}

fn value<'a>(environment: &'a Environment, name: &str) -> &'a str {
    let value = environment.get(std::ffi::OsStr::new(name));
    value.map_or("", |it| it.to_str().unwrap())
}

#[test]
fn a_portable_program_is_known_by_its_environment() {
    let here = model("Tiger");
    let common = here
        .shared_with(&[model("Rome")], Limit::Portable)
        .portable();
    for own in [&[][..], &[("GLIBC_TUNABLES", "glibc.malloc.check=1")]] {
        let all = exported("Tiger", "Rome", Limit::Portable, environment(own));
        assert_eq!(told(&to_block(&all), &here), Some(common));
        let cut = to_block(&all)
            .into_iter()
            .map(|it| if it == b':' { 0 } else { it });
        assert_eq!(told(&Vec::from_iter(cut), &here), Some(common));
        for name in [PORTABLE, SELECTION, "GLIBC_TUNABLES"] {
            let mut fewer = all.clone();
            fewer.remove(std::ffi::OsStr::new(name));
            assert_eq!(told(&to_block(&fewer), &here), None);
        }
        // It was made on a node that has more.
        assert_eq!(told(&to_block(&all), &model("Broadwell")), None);
    }
    assert_eq!(told(b"A=b\0", &here), None);
    assert_eq!(portable(std::process::id() as i32, &Cpu::here()), None);
}

#[test]
fn the_environment_of_an_earlier_release_is_understood() {
    let here = model("Zen3");
    let common = here.common(&model("Broadwell")).portable();
    let block = format!(
        "MOS_PORTABLE={}\0GLIBC_TUNABLES=glibc.cpu.hwcaps=-XSAVEC\0",
        common.to_text()
    );
    assert_eq!(told(block.as_bytes(), &here), None);
    assert_eq!(
        told((block + "LD_BIND_NOW=1\0").as_bytes(), &here),
        Some(common)
    );
}

#[test]
fn only_portable_jobs_lower_the_numerical_libraries() {
    for (home, server, limit, blas, torch) in [
        ("Tiger", "Rome", Limit::Home, "SkylakeX", "avx512"),
        ("Tiger", "Rome", Limit::Portable, "Haswell", "avx2"),
        ("Alder", "Genoa", Limit::Home, "Haswell", "avx2"),
        ("Zen3", "Sapphire", Limit::Home, "Zen", "avx2"),
        ("Zen4", "Skylake", Limit::Home, "", "avx512"),
    ] {
        let all = exported(home, server, limit, Environment::new());
        assert_eq!(value(&all, "OPENBLAS_CORETYPE"), blas);
        assert_eq!(value(&all, "ATEN_CPU_CAPABILITY"), torch);
        assert_eq!(
            value(&all, numpy::VARIABLE).contains("X86_V4"),
            torch == "avx2"
        );
        assert_eq!(
            value(&all, "GLIBC_TUNABLES").contains("-AVX512F"),
            home != "Zen4"
        );
        assert_eq!(value(&all, "OPENBLAS_L2_SIZE") == "512", home != "Zen4");
        assert_eq!(value(&all, "LD_BIND_NOW"), "");
    }
}

#[test]
fn equal_cpus_need_no_limits() {
    let all = exported("Ice", "Ice", Limit::Home, Environment::new());
    assert_eq!(Vec::from_iter(all.keys()), [SELECTION]);
}

#[test]
fn the_users_settings_win_and_are_restored() {
    let own = environment(&[
        ("OPENBLAS_CORETYPE", "Nehalem"),
        ("ATEN_CPU_CAPABILITY", "avx2"),
        ("NPY_ENABLE_CPU_FEATURES", "AVX"),
        ("GODEBUG", "cpu.aes=off"),
        ("GLIBC_TUNABLES", "a=b:glibc.cpu.hwcaps=-ERMS"),
    ]);
    let mut all = exported("Tiger", "Rome", Limit::Portable, own.clone());
    assert_eq!(value(&all, "OPENBLAS_CORETYPE"), "Nehalem");
    assert_eq!(value(&all, "NPY_DISABLE_CPU_FEATURES"), "");
    assert!(value(&all, "GODEBUG").ends_with("=on,cpu.aes=off"));
    assert!(value(&all, "GLIBC_TUNABLES").ends_with(",-ERMS"));
    Selection::remove(&mut all);
    assert_eq!(all, own);
}
