//! The files beside the join file to which Slurm writes the output of the cluster's jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use crate::allocations::policy::calls::{Listing, State};

/// The lines of a job's output that explain its failure.
const QUOTED_LINES: usize = 2;

pub struct Outputs {
    join_file: PathBuf,
    /// The IDs of the cluster's jobs. The user may have other files with names of the same form.
    jobs: BTreeSet<String>,
}

impl Outputs {
    pub fn new(join_file: PathBuf) -> Outputs {
        let jobs = BTreeSet::new();
        Outputs { join_file, jobs }
    }

    /// For `sbatch --output`.
    pub fn pattern(&self) -> String {
        self.join_file.to_string_lossy().replace('%', "%%") + ".%j.out"
    }

    pub fn add<'a>(&mut self, jobs: impl Iterator<Item = &'a String>) {
        self.jobs.extend(jobs.cloned());
    }

    /// Removes the output of the jobs that have ended, and returns the last lines of each.
    pub fn take(&mut self, listing: &Listing) -> BTreeMap<String, String> {
        self.add(listing.jobs.keys());
        let has_ended = |id: &&String| {
            let job = listing.jobs.get(*id);
            job.is_none_or(|it| it.state.is_over() || it.state == State::Completing)
        };
        let ended = self.jobs.iter().filter(has_ended);
        let lines = (ended.filter_map(|id| Some((id.clone(), self.remove(id)?)))).collect();
        self.jobs.retain(|id| listing.jobs.contains_key(id));
        lines
    }

    /// Returns the file's last lines.
    fn remove(&self, id: &str) -> Option<String> {
        let mut path = self.join_file.clone().into_os_string();
        path.push(format!(".{id}.out"));
        let bytes = fs::read(&path);
        let _ = fs::remove_file(&path);
        let bytes = bytes.ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let lines = Vec::from_iter(text.trim().lines());
        Some(lines[lines.len().saturating_sub(QUOTED_LINES)..].join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_output_of_the_clusters_jobs_is_removed() {
        let directory = std::env::temp_dir().join(format!("mos-outputs-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let files = ["run.1.out", "run.2.out"].map(|it| directory.join(it));
        for file in &files {
            fs::write(file, "a\nb\nc\n").unwrap();
        }
        let mut outputs = Outputs::new(directory.join("run"));
        outputs.add(["2".to_owned()].iter());
        let lines = outputs.take(&Listing::default());
        let exist = files.map(|it| it.exists());
        fs::remove_dir_all(directory).unwrap();
        assert_eq!(Vec::from_iter(lines), [("2".into(), "b; c".into())]);
        assert_eq!(exist, [true, false]);
    }
}
