//! Runs the scenarios of `tests/data/beds` on machines made of network, mount and pid namespaces.

use std::time::Duration;

use mos::sys::spawn::fresh;

use super::{MOS, Scratch, compile, process, require, source};

const LIMIT: Duration = Duration::from_secs(300);

/// A network of machines, and what is installed on them.
pub struct Bed {
    /// The script that sets it up.
    pub network: &'static str,
    /// The C source of the program that the scenario runs.
    pub program: &'static str,
    /// In seconds; `None` is the default.
    pub network_timeout: Option<u32>,
}

pub const TWO_MACHINES: Bed = Bed {
    network: "two_machines",
    program: "guests/counter.c",
    network_timeout: None,
};
pub const TWO_NETWORKS: Bed = Bed {
    network: "two_networks",
    ..TWO_MACHINES
};

/// What the scenario `cut` prints.
pub const AFTER_CUT: [&str; 6] = [
    "big runs on",
    "away 137: ",
    "mosrun: Lost communication with 10.87.0.2",
    "idle 137: ",
    "mosrun: Lost communication with 10.87.0.2",
    "big 7: ",
];

impl Bed {
    /// Runs a scenario on the first machine, and compares what it prints, except for reports of migrations.
    pub fn expect(&self, scenario: &str, expected: &[impl AsRef<str>]) {
        self.expect_with(scenario, &[], LIMIT, expected);
    }

    /// The same with further environment variables, and another time limit.
    pub fn expect_with(
        &self,
        scenario: &str,
        variables: &[(&str, &str)],
        limit: Duration,
        expected: &[impl AsRef<str>],
    ) {
        if !require::namespaces() || !require::tools(&["ip", "tc"]) {
            return;
        }
        let scratch = Scratch::new(&scenario.replace('/', "-"));
        let dir = scratch.path();
        let program = compile::gcc(self.program, &["-static"]);
        assert!(
            fresh("cp")
                .arg(program)
                .arg(dir)
                .status()
                .unwrap()
                .success()
        );
        std::fs::create_dir(dir.join("bin")).unwrap();
        let installed = fresh(MOS)
            .arg("--install")
            .arg(dir.join("bin"))
            .output()
            .unwrap();
        assert!(installed.status.success(), "{installed:?}");

        let mut command = fresh("unshare");
        if mos::sys::unix::euid() != 0 {
            command.args(["--user", "--map-current-user", "--keep-caps"]);
        }
        if let Some(seconds) = self.network_timeout {
            command.env("MOS_NETWORK_TIMEOUT", seconds.to_string());
        }
        command
            .args(["--net", "--mount", "--pid", "--fork"])
            .args(["--kill-child", "--mount-proc", "sh"])
            .arg(source(&format!("beds/{}.sh", self.network)))
            .arg(dir)
            .arg(source(&format!("beds/{scenario}.sh")))
            .env("MOS_SEED", super::random::seed().to_string())
            .envs(variables.iter().copied())
            .env_remove("MOS_PLAYGROUND");
        let output = process::run(command, limit);
        let out = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{scenario}: {}\n{out}\n{errors}",
            output.status
        );
        let lines: Vec<&str> = out
            .lines()
            .filter(|line| !line.contains(" has moved: ") && !line.is_empty())
            .collect();
        assert_eq!(
            lines,
            expected.iter().map(AsRef::as_ref).collect::<Vec<_>>(),
            "{errors}"
        );
    }
}
