//! Has mosd freeze, thaw and migrate processes, several at a time.

use std::thread;

use crate::allocations::mosd::client;
use crate::config::Paths;
use crate::wire::control::{FromMosd, Outcome, Target, ToMosd};

const MAX_PARALLEL: usize = 8;

/// The request that has failed, and why.
pub type Failure = (Target, String);

/// Requests for one process, which end at the first refusal.
pub struct Order {
    pub pid: i32,
    pub megabytes: u32,
    pub targets: Vec<Target>,
    /// The process may well end first, so a failure is not reported.
    pub is_tentative: bool,
}

impl Order {
    fn execute(&self, paths: &Paths) -> Result<(), Failure> {
        self.targets.iter().try_for_each(|&to| {
            match client(paths).and_then(|mut it| {
                it.set_timeout(None)?;
                it.ask(&ToMosd::Move {
                    pid: self.pid,
                    to,
                    wait: true,
                })
            }) {
                Ok(FromMosd::Result(Outcome::Stayed(why))) => Err((to, why.to_string())),
                Ok(_) => Ok(()),
                Err(error) => Err((to, error.to_string())),
            }
        })
    }
}

/// Executes at least one of the first `orders`, and as many as thaw at most `room_mb` on this machine.
/// The result of one whose thread has failed is `None`.
pub fn execute_some(
    paths: &Paths,
    orders: &[Order],
    room_mb: u32,
) -> Vec<Option<Result<(), Failure>>> {
    let mut needed_mb = 0;
    let fits = |it: &&Order| {
        needed_mb += it.megabytes * u32::from(it.targets[0] == Target::Continue);
        needed_mb <= room_mb
    };
    let count = orders.iter().take(MAX_PARALLEL).take_while(fits).count();
    thread::scope(|scope| {
        let batch = orders.iter().take(count.max(1));
        let threads =
            batch.map(|it| thread::Builder::new().spawn_scoped(scope, || it.execute(paths)));
        let threads = Vec::from_iter(threads);
        Vec::from_iter(threads.into_iter().map(|it| it.ok()?.join().ok()))
    })
}
