//! Clusters of emulated Haswell, EPYC-Rome and Nehalem machines, started by `mos up`.

use std::time::Duration;

use mos::sys::spawn::fresh;

use crate::support::bed::{Bed, TWO_MACHINES};
use crate::support::require;

const LIMIT: Duration = Duration::from_secs(1800);

fn expect(scenario: &str, job: &str, lines: &[&str]) {
    if let Some(kernel) = crate::encryption::vm_kernel(1)
        && require::tools(&["ssh", "sshd"])
        && require::that(is_x86_feature_detected!("avx2"), "AVX2")
    {
        let bed = Bed {
            network: "sshd",
            ..TWO_MACHINES
        };
        let variables = [("KERNEL", kernel.to_str().unwrap()), ("JOB", job)];
        bed.expect_with(scenario, &variables, LIMIT, lines);
    }
}

#[test]
fn registers_survive_every_transfer() {
    let lines = [
        "registers and frames are translated",
        "a missing instruction runs at home",
        "adopted registers are not dropped",
        "a checkpoint restarts on another CPU",
        "processes are recovered where their registers fit",
    ];
    expect("cpus_registers", "", &lines);
}

#[test]
fn a_pool_survives_an_unlike_server() {
    expect("cpus_job", "primes", &["the result is the native one"]);
}

#[test]
fn scikit_learn_survives_an_unlike_server() {
    let import = fresh("/usr/bin/python3")
        .args(["-c", "import sklearn"])
        .output();
    if require::that(
        import.is_ok_and(|it| it.status.success()),
        "python3-sklearn",
    ) {
        expect("cpus_job", "sklearn", &["the result is the native one"]);
    }
}
