//! Defaults for a single run of a tool. mosrun adds them to its own program. For the job's other
//! programs, the warden inserts `mos-tool PATH ARG0 [ARG]...`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::{inherited, mpi};
use crate::applets::common::fail;
use crate::home::launch::{Location, Options};
use crate::home::program::{TOOL_WRAPPER, Tool};
use crate::sys::launch::{exec, plain, set_variable};
use crate::sys::process;

const CANNOT_EXECUTE: i32 = 126;

pub fn run(args: &[OsString]) -> i32 {
    let [_, file, name, arguments @ ..] = args else {
        return fail(TOOL_WRAPPER, "missing program");
    };
    let mut argv = vec![name.clone()];
    argv.extend(prepare(file, arguments, true).unwrap_or_default());
    argv.extend_from_slice(arguments);
    let error = exec(file, &argv);
    eprintln!("mosrun: {}: {}", file.display(), plain(&error));
    CANNOT_EXECUTE
}

/// Adds the defaults of the program that mosrun is about to execute.
pub fn prepare_job(options: &mut Options) {
    let first = 1 + usize::from(options.args_from_zero);
    let may_spread =
        (options.start == Location::Best || inherited().is_some()) && options.lock != Some(true);
    if let Some(arguments) = options.program.get(first..)
        // Files must not be opened with a wrapper's group. If this fails, so does the start.
        && (!options.wrapped || process::give_up_group().is_ok())
        && let Some(added) = prepare(&options.program[0], arguments, may_spread)
    {
        options.program.splice(first..first, added);
    }
}

/// Changes the environment for `file`. Returns what to insert before `arguments`.
fn prepare(file: &OsStr, arguments: &[OsString], may_spread: bool) -> Option<Vec<OsString>> {
    match Tool::named(Path::new(file))? {
        Tool::Mpirun if may_spread => match mpi::export(file, arguments) {
            Ok(ranks) => return Some(vec!["-n".into(), ranks?.to_string().into()]),
            Err(error) => {
                eprintln!("mosrun: warning: MPI is not configured for the cluster: {error}")
            }
        },
        // The queue's value is not the user's.
        Tool::Nproc
            if [None, env::var_os("MOS_QUEUE_THREADS")]
                .contains(&env::var_os("OMP_NUM_THREADS")) =>
        {
            set_variable("OMP_NUM_THREADS", Some(inherited()?.to_string().as_ref()));
        }
        // The last -j counts, but any -j makes ninja ignore a jobserver.
        Tool::Ninja
            if !env::var("MAKEFLAGS").is_ok_and(|it| it.contains("--jobserver-auth=fifo")) =>
        {
            return Some(vec![format!("-j{}", inherited()?).into()]);
        }
        _ => {}
    }
    None
}
