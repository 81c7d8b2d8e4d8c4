//! Writes configuration files without overwriting anyone else's work.
//!
//! Most files are written once. Those that change with the list of nodes begin with a checksum,
//! which shows whether they have been edited.

use std::io;

use crate::config::{BatchConf, Encryption, Paths, read_text, save};
use crate::sys::unix;

use super::manifest::Manifest;
use crate::applets::common::named;
use crate::applets::up::Scope;
use crate::applets::up::protocol::Files;

fn with_checksum(text: &str) -> String {
    let text = text.trim_end();
    let sum = crc32fast::hash(text.as_bytes());
    format!("# Written by mos up; do not edit. Checksum: {sum:08x}\n{text}\n")
}

fn is_unedited(text: &str) -> bool {
    let parts = text.split_once('\n');
    parts.is_some_and(|(_, body)| with_checksum(body).trim_end() == text.trim_end())
}

/// Fails if the node has files that `mos up` must control but did not write.
pub fn check(paths: &Paths, claimed: bool) -> io::Result<()> {
    let refuse = |file: &std::path::Path| {
        Err(io::Error::other(format!(
            "{} was written or edited outside mos up, which will not overwrite it; \
             remove the file to have it generated",
            file.display()
        )))
    };
    for file in [paths.map(), paths.userview(), paths.mosip()] {
        if read_text(&file)?.is_some_and(|text| !claimed || !is_unedited(&text)) {
            return refuse(&file);
        }
    }
    match [paths.secret(), paths.ports()]
        .iter()
        .find(|file| file.exists())
    {
        Some(file) if !claimed => refuse(file),
        _ => Ok(()),
    }
}

pub fn update(paths: &Paths, manifest: &mut Manifest, files: &Files) -> io::Result<()> {
    check(paths, true)?;
    for (name, text) in files {
        let (file, text) = (paths.etc().join(name), with_checksum(text));
        if read_text(&file)?.as_ref() != Some(&text) {
            manifest.add(&file)?;
            save(&file, &text, 0o644)?;
        }
    }
    Ok(())
}

/// Writes `files` and the settings of a personal node, where they are missing.
pub fn create(
    scope: Scope,
    paths: &Paths,
    manifest: &mut Manifest,
    mut files: Files,
) -> io::Result<()> {
    if scope != Scope::System {
        let batch = BatchConf {
            accept: true,
            root: unix::euid() == 0,
        };
        files.push(("batch.conf".into(), batch.to_string()));
        files.push(("single-user".into(), String::new()));
        // Whoever writes it, it must not outlast the node and apply to the next cluster.
        manifest.add_if_missing(&paths.encryption())?;
        let storage = paths.root().join("storage");
        // These files have no quoting.
        let is_one_field = |dir: &&str| !dir.contains(|c: char| c.is_whitespace() || c == '#');
        if let Some(dir) = storage.to_str().filter(is_one_field) {
            manifest.add(&storage)?;
            std::fs::create_dir_all(dir).map_err(|error| named(&storage, error))?;
            files.push(("freeze.conf".into(), format!("{dir}\n")));
            files.push(("private.conf".into(), format!("OC {dir}\n")));
        }
    } else {
        // mosd creates these.
        for dir in ["freeze", "private"] {
            manifest.add_if_missing(&paths.root().join(dir))?;
        }
    }
    for (name, text) in files {
        let file = paths.etc().join(name);
        if manifest.add_if_missing(&file)? {
            save(
                &file,
                &text,
                if file == paths.secret() { 0o600 } else { 0o644 },
            )?;
        }
    }
    Ok(())
}

/// The setting in the `encryption` file. mosd reports an invalid one.
pub fn encryption(paths: &Paths) -> Option<String> {
    let file = Some(paths.encryption()).filter(|file| file.exists())?;
    Some(Encryption::read(&file).ok()?.to_string())
}
