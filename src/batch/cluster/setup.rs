//! Prepares a node for a job before the caller commits any input to it.
//!
//! The caller sends a [`Setup`] as an extension, ahead of its request. An older relay closes the
//! connection, and the caller connects again without one.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};

use crate::batch::Request;
use crate::batch::relay::NOT_EXECUTABLE;
use crate::config::gpus::{self, Gpus};
use crate::config::{BatchConf, Paths};
use crate::sys::launch::{NOT_STARTED, plain};
use crate::sys::{job, process, unix};
use crate::wire::extension::{Features, Message};
use crate::wire::queue::history::Usage;

/// Answered by an `Option<Refusal>`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub directory: OsString,
    pub program: OsString,
    /// The value of `PATH`.
    pub search: Option<OsString>,
    /// For all processes together. 0 if the user did not say.
    pub memory_mb: u64,
    pub gpus: u16,
}

impl Message for Setup {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

/// Why a node did not start a job.
#[derive(Serialize, Deserialize)]
pub(crate) struct Refusal {
    /// What a shell would report.
    pub status: i32,
    pub why: String,
    pub is_temporary: bool,
}

impl Refusal {
    pub(crate) fn lasting(why: String) -> Refusal {
        Refusal {
            status: NOT_STARTED,
            why,
            is_temporary: false,
        }
    }

    pub(crate) fn temporary(why: String) -> Refusal {
        Refusal {
            is_temporary: true,
            ..Refusal::lasting(why)
        }
    }
}

/// Follows the outcome of a job that had a [`Setup`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Trailer {
    pub usage: Usage,
    pub ran_out_of_memory: bool,
}

/// The node's resources, opened while the relay still has mosd's privileges.
pub(super) struct Resources {
    /// Names and lock files. The locks keep devices exclusive whatever the queue's managers decide.
    locks: Vec<(String, File)>,
    gpus: Gpus,
    reserved: Vec<String>,
    cgroup: Option<PathBuf>,
    memory_max: Option<File>,
}

impl Resources {
    pub fn open(paths: &Paths) -> io::Result<Resources> {
        let conf = BatchConf::read_resources(&paths.batch())
            .map_err(|error| io::Error::other(error.to_string()))?;
        let lock = |name: String| {
            let path = paths.var().join(format!("gpu.{name}"));
            File::options()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(path)
                .map(|file| (name, file))
        };
        let gpus = conf.gpus();
        let locks = gpus.names.iter().cloned().map(lock);
        let mut resources = Resources {
            locks: locks.collect::<io::Result<_>>()?,
            gpus,
            reserved: Vec::new(),
            cgroup: None,
            memory_max: None,
        };
        if let Some(parent) = &conf.cgroup {
            resources
                .enter_cgroup(parent, conf.enforce_memory)
                .map_err(|error| {
                    io::Error::other(format!(
                        "cannot use cgroup {}: {}",
                        parent.display(),
                        plain(&error)
                    ))
                })?;
        }
        Ok(resources)
    }

    fn enter_cgroup(&mut self, parent: &Path, enforces: bool) -> io::Result<()> {
        let open = |path: PathBuf| File::options().write(true).open(path);
        // A relay cannot remove its own cgroup. This fails for one that still has processes.
        for entry in fs::read_dir(parent)?.flatten() {
            let pid = entry
                .file_name()
                .to_str()
                .and_then(|it| it.strip_prefix("job-")?.parse().ok());
            if pid.is_some_and(|pid| pid == process::pid() || !process::exists(pid)) {
                let _ = fs::remove_dir(entry.path());
            }
        }
        let has_memory = open(parent.join("cgroup.subtree_control"))?.write_all(b"+memory");
        let own = parent.join(format!("job-{}", process::pid()));
        fs::create_dir(&own)?;
        if enforces {
            has_memory?;
            self.memory_max = Some(open(own.join("memory.max"))?);
            // The file is missing if swap is not accounted.
            let _ = fs::write(own.join("memory.swap.max"), "0");
        }
        open(self.cgroup.insert(own).join("cgroup.procs"))?.write_all(b"0")
    }

    /// Call this with the user's credentials.
    pub fn prepare(&mut self, setup: &Setup) -> Result<(), Refusal> {
        let cannot =
            |what: &str, error| Refusal::lasting(format!("cannot {what}: {}", plain(&error)));
        std::env::set_current_dir(&setup.directory).map_err(|error| {
            Refusal::lasting(format!(
                "cannot change to directory {}: {}; choose another with -E/DIR or -M/DIR",
                setup.directory.display(),
                plain(&error)
            ))
        })?;
        find_program(setup)?;
        let free = self
            .locks
            .iter()
            .filter(|it| unix::try_lock(&it.1).unwrap_or(false));
        self.reserved = free
            .take(setup.gpus.into())
            .map(|it| it.0.clone())
            .collect();
        if self.reserved.len() < setup.gpus.into() {
            return Err(Refusal::temporary("not enough free GPUs".into()));
        }
        if let Some(mut file) = self.memory_max.take().filter(|_| setup.memory_mb > 0) {
            file.write_all(format!("{}M", setup.memory_mb).as_bytes())
                .map_err(|error| cannot("limit the job's memory", error))?;
        }
        Ok(())
    }

    /// Adapts the caller's environment to this node.
    pub fn adapt(&self, request: &mut Request) {
        let runtime = OsString::from(format!("/run/user/{}", unix::uid()));
        let base = PathBuf::from(&request.directory);
        for (name, default, must_own) in [
            ("TMPDIR", "/tmp".into(), false),
            ("XDG_RUNTIME_DIR", runtime, true),
        ] {
            // The same path may belong to another user here.
            let is_usable = |path: &OsString| {
                let path = base.join(path);
                fs::metadata(&path)
                    .is_ok_and(|it| it.is_dir() && (!must_own || it.uid() == unix::uid()))
                    && access(&path, Access::WRITE_OK | Access::EXEC_OK).is_ok()
            };
            if request
                .environment
                .iter()
                .any(|it| it.0 == name && !is_usable(&it.1))
            {
                request.set_variable(name, Some(default).filter(is_usable));
            }
        }
        self.select_gpus(request);
    }

    /// A reservation overrides the caller's choice of devices, which overrides mosd's.
    fn select_gpus(&self, request: &mut Request) {
        let is_given = |name: &&str| request.environment.iter().any(|it| it.0 == **name);
        if !self.reserved.is_empty() {
            for name in gpus::variables() {
                request.set_variable(name, self.gpus.value(name, &self.reserved).map(Into::into));
            }
        } else if !gpus::SELECTORS.iter().any(is_given)
            && gpus::SELECTORS
                .iter()
                .any(|it| std::env::var_os(it).is_some())
        {
            gpus::variables().for_each(|name| request.set_variable(name, std::env::var_os(name)));
        }
    }

    /// Releases the GPUs of a job that has ended.
    pub fn finish(self) -> Trailer {
        let number = |file: &str, key: &str| {
            let text = fs::read_to_string(self.cgroup.as_ref()?.join(file)).ok()?;
            text.lines()
                .find_map(|line| line.strip_prefix(key)?.parse::<u64>().ok())
        };
        let (cpu_ms, largest) = job::children_usage();
        Trailer {
            usage: Usage {
                cpu_ms: Some(cpu_ms),
                peak_bytes: number("memory.peak", "").or(Some(largest)),
            },
            ran_out_of_memory: number("memory.events", "oom_kill ") > Some(0),
        }
    }
}

/// Fails where execvp(3) would, for lack of an executable file.
fn find_program(setup: &Setup) -> Result<(), Refusal> {
    let search = match &setup.search {
        _ if setup.program.as_encoded_bytes().contains(&b'/') => OsString::new(),
        search => search.clone().unwrap_or("/bin:/usr/bin".into()),
    };
    let (mut status, mut errno) = (NOT_STARTED, libc::ENOENT);
    for path in std::env::split_paths(&search).map(|it| it.join(&setup.program)) {
        match access(&path, Access::EXEC_OK) {
            Ok(()) => return Ok(()),
            Err(rustix::io::Errno::ACCESS) => (status, errno) = (NOT_EXECUTABLE, libc::EACCES),
            Err(_) => {}
        }
    }
    let why = format!(
        "{}: {}",
        setup.program.display(),
        plain(&io::Error::from_raw_os_error(errno))
    );
    Err(Refusal {
        status,
        ..Refusal::lasting(why)
    })
}
