//! `mos-recount [FAILURE]`: tells a kernel about the cluster as it is now.
//!
//! `FAILURE` is the reason why the kernel was started without mosrun.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::{env, io};

use serde::Serialize;

use crate::applets::{nproc, workers};
use crate::config::Paths;
use crate::home::summary::Cpus;
use crate::wire::client::Client;

pub const NAME: &str = "mos-recount";

#[derive(Serialize)]
struct State {
    /// The changes to the kernel's environment.
    variables: BTreeMap<String, String>,
    /// Empty if pools use the cluster.
    notice: String,
}

pub fn run(args: &[OsString]) -> i32 {
    // A cell must not wait for mosd to restart.
    let cpus = Client::connect(&Paths::from_env()).and_then(|_| nproc::count(None, None));
    let failure = args.get(1).map(|it| it.to_string_lossy());
    let state = State {
        notice: notice(&cpus, failure.as_deref()),
        variables: match failure {
            Some(_) => BTreeMap::new(),
            None => variables(&cpus),
        },
    };
    println!("{}", serde_json::json!(state));
    0
}

fn notice(cpus: &io::Result<Cpus>, failure: Option<&str>) -> String {
    let why = match (cpus, failure) {
        (Ok(_), Some(failure)) => format!(
            "restart it to use the cluster, which was not available when it started ({failure})"
        ),
        (Err(error), _) => error.to_string(),
        (Ok(cpus), None) if cpus.remote > 0 => return String::new(),
        (Ok(cpus), None) if cpus.incompatible > 0 => {
            "the other nodes lack features of this CPU".to_owned()
        }
        (Ok(_), None) => "no other node is available; run \"mos ctl doctor\"".to_owned(),
    };
    format!("this kernel runs on this machine only: {why}")
}

/// The count never changes. Pools do not shrink below it, since they may need a worker for each CPU.
fn variables(cpus: &io::Result<Cpus>) -> BTreeMap<String, String> {
    let before = BTreeMap::from_iter(env::vars_os());
    if let Some(count) = workers::inherited() {
        let now = cpus
            .as_ref()
            .ok()
            .and_then(|it| NonZeroU32::new(it.total()));
        workers::export_count(count, now.unwrap_or(count).max(count));
    }
    (env::vars_os().filter(|(name, value)| before.get(name) != Some(value)))
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}
