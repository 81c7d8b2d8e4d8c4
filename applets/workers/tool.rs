//! Defaults for a single run of a tool. mosrun adds them to its own program. For the job's other
//! programs, the warden inserts `mos-tool PATH ARG0 [ARG]...`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use super::{HOME_CPUS, counters, has_local_counts, inherited, mpi, taskset};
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
    if let Some(count) = getconf_answer(file, arguments) {
        println!("{count}");
        return 0;
    }
    let changed = prepare(file, arguments, true);
    let argv = [
        std::slice::from_ref(name),
        changed.as_deref().unwrap_or(arguments),
    ]
    .concat();
    let error = exec(file, &argv);
    eprintln!("mosrun: {}: {}", file.display(), plain(&error));
    CANNOT_EXECUTE
}

/// Adds the defaults of the program that mosrun is about to execute.
pub fn prepare_job(options: &mut Options) {
    let first = 1 + usize::from(options.args_from_zero);
    if let Some(arguments) = options.program.get(first..)
        && let Some(count) = getconf_answer(&options.program[0], arguments)
    {
        options.program = vec!["echo".into(), count.to_string().into()];
        options.args_from_zero = false;
        return;
    }
    let may_spread =
        (options.start == Location::Best || inherited().is_some()) && options.lock != Some(true);
    if let Some(arguments) = options.program.get(first..)
        // Files must not be opened with a wrapper's group. If this fails, so does the start.
        && (!options.wrapped || process::give_up_group().is_ok())
        && let Some(changed) = prepare(&options.program[0], arguments, may_spread)
    {
        options.program.splice(first.., changed);
    }
}

/// The count for programs that ask for the number of CPUs.
fn cpus() -> Option<u32> {
    Some(inherited().filter(|_| !has_local_counts())?.get())
}

/// getconf has no setting, so it is not run at all.
fn getconf_answer(file: &OsStr, arguments: &[OsString]) -> Option<u32> {
    cpus().filter(|_| Tool::run_by(Path::new(file), || arguments.to_vec()) == Some(Tool::Getconf))
}

/// Changes the environment for `file`. Returns its arguments, if they change too.
fn prepare(file: &OsStr, arguments: &[OsString], may_spread: bool) -> Option<Vec<OsString>> {
    let after = |added: &[OsString]| Some([added, arguments].concat());
    match Tool::run_by(Path::new(file), || arguments.to_vec())? {
        Tool::Mpirun if may_spread => match mpi::export(file, arguments) {
            Ok(ranks) => return after(&["-n".into(), ranks?.to_string().into()]),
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
        // The hook has lowered the variable for the sake of threads.
        Tool::Nproc => {
            let home_cpus = env::var(HOME_CPUS).ok()?.split(',').count().to_string();
            if env::var("OMP_NUM_THREADS") == Ok(home_cpus) {
                set_variable(
                    "OMP_NUM_THREADS",
                    Some(&env::var_os("MOS_REQUESTED_OMP_NUM_THREADS")?),
                );
            }
        }
        // The last -j counts, but any -j makes ninja ignore a jobserver.
        Tool::Ninja
            if !env::var("MAKEFLAGS").is_ok_and(|it| it.contains("--jobserver-auth=fifo")) =>
        {
            return after(&[format!("-j{}", inherited()?).into()]);
        }
        Tool::Taskset => return taskset::with_real_cpus(arguments, inherited()?.get() as usize),
        Tool::Grep => {
            let mut changed = arguments.to_vec();
            counters::replace_cpuinfo(&mut changed, cpus()?).ok()?;
            return Some(changed);
        }
        _ => {}
    }
    None
}
