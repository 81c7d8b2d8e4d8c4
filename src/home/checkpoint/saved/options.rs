//! The checkpoint options of mosrun.

use serde::{Deserialize, Serialize};

use crate::home::interface::Settings;

/// How checkpoints of the program are taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoints {
    /// `-C`: their name.
    pub file: Option<String>,
    /// `-N`: after so many, the names are taken again.
    pub limit: u32,
    /// `-A`: minutes between them.
    pub interval: u32,
    /// `--tree`: of all that the program starts, too.
    pub tree: bool,
    /// `--truncate`: a restart discards output that was appended after the checkpoint.
    pub truncate: bool,
}

impl Checkpoints {
    /// Makes the name absolute, so that it does not follow the program's chdir(2). It stays
    /// relative if the working directory has no usable pathname.
    pub fn anchor(&mut self) {
        if let Some(name) = &mut self.file
            && let Ok(directory) = std::env::current_dir()
            && directory.exists()
            && let Some(absolute) = directory.join(&name).to_str()
            && !absolute.contains(char::is_control)
        {
            absolute.clone_into(name);
        }
    }
}

/// Options of `mosrun -R` that replace the saved ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overrides {
    locked: Option<bool>,
    freezable: Option<bool>,
    limit: Option<u32>,
    interval: Option<u32>,
}

impl Overrides {
    pub fn new(
        locked: Option<bool>,
        freezable: Option<bool>,
        checkpoints: &Checkpoints,
    ) -> Overrides {
        let given = |value: u32| (value > 0).then_some(value);
        Overrides {
            locked,
            freezable,
            limit: given(checkpoints.limit),
            interval: given(checkpoints.interval),
        }
    }

    /// Applies them to all processes of a job. Only the first one takes checkpoints.
    pub fn apply<'a>(self, processes: impl IntoIterator<Item = &'a mut Settings>) {
        for (index, settings) in processes.into_iter().enumerate() {
            settings.locked = self.locked.unwrap_or(settings.locked);
            settings.freezable = self.freezable.unwrap_or(settings.freezable);
            if index == 0 {
                settings.checkpoint_limit = self.limit.unwrap_or(settings.checkpoint_limit);
                settings.checkpoint_interval =
                    self.interval.unwrap_or(settings.checkpoint_interval);
            }
        }
    }
}
