//! Evidence that processes really ran on another node.

use std::process::Command;

use super::Scratch;

/// A log in which the hosts of a playground record each guest that they start, and each injected fault.
pub struct Arrivals(Scratch);

impl Arrivals {
    pub fn of(playground: &mut Command) -> Arrivals {
        let scratch = Scratch::new("arrivals");
        playground
            .env(
                "MOS_LOG",
                "warn,mos::arrivals=debug,mos::migrate::fault=info",
            )
            .env("MOS_LOG_FILE", scratch.path().join("log"));
        Arrivals(scratch)
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.0.path().join("log")).unwrap_or_default()
    }

    pub fn count(&self) -> usize {
        self.log().matches("mos::arrivals").count()
    }

    pub fn assert_any(&self, what: &str) {
        assert!(
            self.count() > 0,
            "{what}: no process migrated\n{}",
            self.log()
        );
    }
}
