//! The join file: where node 1 listens, and the cluster's secret. Only the build that wrote it
//! accepts it, so neither it nor the messages need versions.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::Secret;
use crate::ssh::build_id;

const MAX_LEN: u64 = 1 << 16;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("no such file; the cluster has ended, or this machine does not share that directory")]
    Missing,
    #[error("other users have access to it (mode {0:o}); run chmod 600 on it")]
    Exposed(u32),
    #[error("not a file that \"mos up --listen\" has written")]
    Format,
    #[error("node 1 runs another build of mos; copy its binary to this machine")]
    OtherBuild,
    #[error("the file exists; remove it if no cluster uses it")]
    Exists,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    fn at(&self, path: &Path) -> io::Error {
        io::Error::other(format!("{}: {self}", path.display()))
    }
}

#[derive(Clone)]
pub struct JoinFile {
    /// In the order in which a node tries them.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    pub home_timeout: Duration,
    /// The addresses are those of a relay.
    pub is_relayed: bool,
    pub secret: Secret,
}

/// Removes the file when it is dropped.
pub struct Written(pub PathBuf);

impl Drop for Written {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl JoinFile {
    pub fn read(path: &Path) -> io::Result<JoinFile> {
        let read = || {
            let file = File::open(path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => Error::Missing,
                _ => error.into(),
            })?;
            let mode = file.metadata()?.mode() & 0o777;
            if mode & 0o077 != 0 {
                return Err(Error::Exposed(mode));
            }
            let text = io::read_to_string(file.take(MAX_LEN)).map_err(|_| Error::Format)?;
            match JoinFile::parse(&text).ok_or(Error::Format)? {
                (build, parsed) if build == build_id()? => Ok(parsed),
                _ => Err(Error::OtherBuild),
            }
        };
        read().map_err(|error: Error| error.at(path))
    }

    /// The binary beside the file, if only that one accepts it.
    pub fn other_program(path: &Path) -> Option<PathBuf> {
        let text = io::read_to_string(File::open(path).ok()?.take(MAX_LEN)).ok()?;
        // The other lines may differ between builds.
        let build = text.lines().find_map(|it| it.strip_prefix("build "))?;
        super::program::find(path, build).filter(|_| build_id().is_ok_and(|it| it != build))
    }

    /// Also returns the build.
    fn parse(text: &str) -> Option<(&str, JoinFile)> {
        let values = |key: &'static str| {
            let pairs = text.lines().filter_map(|it| it.trim().split_once(' '));
            pairs.filter(move |it| it.0 == key).map(|it| it.1.trim())
        };
        let addresses: Option<Vec<IpAddr>> = values("address").map(|it| it.parse().ok()).collect();
        let seconds: u32 = values("home-timeout").next()?.parse().ok()?;
        let parsed = JoinFile {
            addresses: addresses.filter(|it| !it.is_empty())?,
            port: values("port").next()?.parse().ok()?,
            home_timeout: Duration::from_secs(seconds.into()),
            is_relayed: values("relayed").next()?.parse().ok()?,
            secret: Secret(values("secret").next()?.into()),
        };
        Some((values("build").next()?, parsed))
    }

    /// As the contents of a node's `secret` file.
    pub fn secret_line(&self) -> String {
        format!("{}\n", String::from_utf8_lossy(&self.secret.0))
    }

    pub fn write(&self, path: &Path) -> io::Result<Written> {
        let addresses =
            String::from_iter(self.addresses.iter().map(|it| format!("address {it}\n")));
        let text = format!(
            "# For mos up --join. Whoever can read this file can run programs in your account.\n\
             build {}\n{addresses}port {}\nhome-timeout {}\nrelayed {}\nsecret {}",
            build_id()?,
            self.port,
            self.home_timeout.as_secs(),
            self.is_relayed,
            self.secret_line()
        );
        let write = || {
            let mut options = File::options();
            let created = options.write(true).create_new(true).mode(0o600).open(path);
            let mut file = created.map_err(|error| match error.kind() {
                io::ErrorKind::AlreadyExists => Error::Exists,
                _ => error.into(),
            })?;
            let written = Written(path.into());
            // Some filesystems ignore the requested mode.
            let mode = file.metadata()?.mode() & 0o777;
            if mode & 0o077 != 0 {
                return Err(Error::Exposed(mode));
            }
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            Ok(written)
        };
        write().map_err(|error: Error| error.at(path))
    }
}
