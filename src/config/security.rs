//! `encryption`, and the secrets that a node accepts while `secret` is being replaced.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::lines::{only_line, read_text};
use super::{ConfigError, Paths, Secret, read_secret};
use crate::sys::ktls;

/// Whether connections between nodes are encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encryption {
    Off,
    /// Whenever both nodes can.
    #[default]
    Preferred,
    Required,
}

impl Encryption {
    /// # Errors
    ///
    /// Names the file and the invalid line.
    pub fn read(file: &Path) -> Result<Encryption, ConfigError> {
        let Some(text) = read_text(file)? else {
            return Ok(Encryption::default());
        };
        let (line, word) = only_line(file, &text)?;
        Encryption::from_str(word).map_err(|what| ConfigError::new(file, line, what))
    }
}

impl FromStr for Encryption {
    type Err = String;

    fn from_str(word: &str) -> Result<Encryption, String> {
        match word {
            "off" => Ok(Encryption::Off),
            "preferred" => Ok(Encryption::Preferred),
            "required" => Ok(Encryption::Required),
            _ => Err(r#"expected "required", "preferred" or "off""#.into()),
        }
    }
}

impl fmt::Display for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Encryption::Off => "off",
            Encryption::Preferred => "preferred",
            Encryption::Required => "required",
        })
    }
}

/// How this node protects its connections.
#[derive(Clone, Debug)]
pub struct Security {
    /// The secret with which it connects and sends.
    pub secret: Secret,
    /// `secret.new` and `secret.old`, which other nodes may use instead.
    pub alternatives: Vec<Secret>,
    pub setting: Encryption,
    /// What it asks on direct connections: the setting, or `Off` if the kernel cannot encrypt.
    pub offer: Encryption,
}

impl Security {
    /// One secret and no encryption.
    pub fn plain(secret: &[u8]) -> Security {
        Security {
            secret: Secret(secret.to_vec()),
            alternatives: Vec::new(),
            setting: Encryption::Off,
            offer: Encryption::Off,
        }
    }

    /// # Errors
    ///
    /// If a file is invalid.
    pub fn read(paths: &Paths) -> Result<Security, ConfigError> {
        let optional = |file: PathBuf| file.exists().then(|| read_secret(&file)).transpose();
        // A secret moves through the files in this order, so a concurrent change cannot hide it.
        let new = optional(paths.new_secret());
        let secret = read_secret(&paths.secret())?;
        let old = optional(paths.old_secret());
        let setting = Encryption::read(&paths.encryption())?;
        let can_encrypt = setting != Encryption::Off && ktls::available();
        Ok(Security {
            secret,
            alternatives: new?.into_iter().chain(old?).collect(),
            setting,
            offer: if can_encrypt {
                setting
            } else {
                Encryption::Off
            },
        })
    }

    /// All accepted secrets, this node's own first.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.secret).chain(&self.alternatives)
    }
}
