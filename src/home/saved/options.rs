//! The checkpoint options of mosrun.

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
