//! `secret`: the password that all nodes of all clusters share.

use std::collections::HashSet;
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use unicode_normalization::UnicodeNormalization;

use super::ConfigError;
use super::lines::read_text;
use crate::sys::unix;

/// A generated secret is this prefix and so many random bytes in hexadecimal.
const GENERATED: &str = "mos-key-";
const RANDOM_BYTES: usize = 32;

/// The cluster's password.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub Vec<u8>);

impl Secret {
    /// A random secret, which is one line of ASCII.
    pub fn generate() -> Secret {
        let mut bytes = [0; RANDOM_BYTES];
        unix::random(&mut bytes);
        let digits = bytes.map(|byte| format!("{byte:02x}")).concat();
        Secret(format!("{GENERATED}{digits}").into_bytes())
    }

    /// Whether it has the form of [`Secret::generate`], and so needs no protection from guessing.
    pub fn is_generated(&self) -> bool {
        let digits = self
            .0
            .strip_prefix(GENERATED.as_bytes())
            .unwrap_or_default();
        digits.len() == 2 * RANDOM_BYTES && digits.iter().all(u8::is_ascii_hexdigit)
    }

    /// Whether it is short or repetitive. A well-known phrase is not detected.
    pub fn is_weak(&self) -> bool {
        let characters: Vec<char> = String::from_utf8_lossy(&self.0).chars().collect();
        let triples: HashSet<&[char]> = characters.windows(3).collect();
        // As many as 20 characters without a repetition have.
        triples.len() < 18
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// Reads the cluster's password: the one line of its file.
///
/// # Errors
///
/// When it is missing, empty, has more lines, or can be read by others than its owner.
pub fn read_secret(file: &Path) -> Result<Secret, ConfigError> {
    let Some(text) = read_text(file)? else {
        return Err(ConfigError::new(
            file,
            0,
            "is missing: create it with the cluster's secret on one line, identical on all nodes, and chmod 600 it",
        ));
    };
    let mode = std::fs::metadata(file)
        .map(|meta| meta.permissions().mode())
        .unwrap_or(0o777);
    if mode & 0o077 != 0 {
        let what = format!(
            "is accessible to other users (mode {:o}): chmod 600 {}",
            mode & 0o7777,
            file.display()
        );
        return Err(ConfigError::new(file, 0, what));
    }
    match text.trim_end() {
        line if line.contains('\n') => {
            let what = "must be one line containing the cluster's secret, without comments";
            Err(ConfigError::new(file, 2, what))
        }
        // Keyboards write one letter in two ways: "ü", or "u" and its dots.
        line if !line.is_empty() => Ok(Secret(line.nfc().collect::<String>().into_bytes())),
        _ => Err(ConfigError::new(
            file,
            0,
            "is empty: write the cluster's secret to it, on one line",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_repetitive_secrets_are_weak() {
        let secret = |text: &str| Secret(text.into());
        assert!(secret("Tr0ub4dor&3").is_weak() && secret(&"password".repeat(9)).is_weak());
        assert!(!secret("quilt ozone harbor nimbly").is_weak());
        assert!(Secret::generate().is_generated() && !Secret::generate().is_weak());
        assert!(!secret("mos-key-1234").is_generated());
    }

    #[test]
    fn a_password_is_the_same_however_its_letters_are_written() {
        let file = std::env::temp_dir().join(format!("mos-secret-{}", std::process::id()));
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
            read_secret(&file).unwrap()
        };
        assert_eq!(read("M\u{fc}ller 1\n"), read("Mu\u{308}ller 1"));
        assert_eq!(read("m\u{fc}ller").0, "m\u{fc}ller".as_bytes());
        std::fs::remove_file(&file).unwrap();
    }
}
