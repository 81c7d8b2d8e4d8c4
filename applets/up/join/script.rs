//! The commands with which a machine joins: the one that users see, and the script of the jobs.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::allocations::program::Directory;
use crate::allocations::slurm::Request;
use crate::applets::common::named;
use crate::applets::up::doubts::quoted;

/// What nodes need besides the join file.
pub struct Prepared {
    pub directory: Directory,
    /// The binary in that directory.
    pub binary: io::Result<PathBuf>,
    pub request: Option<Request>,
}

impl Prepared {
    pub fn warning(&self) -> Option<String> {
        let why = self.binary.as_ref().err()?;
        Some(format!(
            "cannot copy mos to {why}; do not upgrade it while the cluster runs"
        ))
    }
}

pub fn join_command(program: &Path, file: &Path) -> String {
    let [program, file] = [program, file].map(|it| quoted(&it.into()));
    format!("{program} up --join {file}")
}

/// `options` are those of sbatch, if jobs are submitted.
pub fn prepare(
    file: &Path,
    home_timeout: Duration,
    options: Option<Vec<String>>,
) -> io::Result<Prepared> {
    let directory = Directory::create(file, home_timeout)?;
    let binary = (directory.add_binary()).map_err(|why| named(directory.path(), why));
    let mut text = String::from("#!/bin/sh\n");
    // Under --export=NONE, a job may lack the PATH in which Slurm's commands are.
    let path = env::var_os("PATH").unwrap_or_default();
    if let Some(bin) = env::split_paths(&path).find(|it| it.join("sbatch").is_file()) {
        text += &format!("export PATH=\"$PATH\":{}\n", quoted(&bin.into()));
    }
    if let Ok(binary) = &binary {
        // The job's machine may not share the directory, or forbid executing its files.
        let [directory, program] = [directory.path(), binary].map(|it| quoted(&it.into()));
        let command = join_command(binary, file);
        text += &format!("[ -O {directory} ] && {program} --version >/dev/null 2>&1 && ");
        text += &format!("exec {command} --submitted\n");
    }
    text += &format!(
        "exec {} --submitted\n",
        join_command(&env::current_exe()?, file)
    );
    let request = options.map(|options| {
        let script = directory.add_script(&text);
        io::Result::Ok(Request {
            options,
            script: script.map_err(|why| named(directory.path(), why))?,
            join_file: file.into(),
        })
    });
    Ok(Prepared {
        request: request.transpose()?,
        directory,
        binary,
    })
}
