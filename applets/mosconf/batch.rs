//! The dialog for `batch.conf`.

use std::io::{self, BufRead, Write};

use crate::config::BatchConf;

use super::Session;

impl<R: BufRead, W: Write> Session<R, W> {
    pub fn batch(&mut self) -> io::Result<()> {
        let file = self.paths.batch();
        let old = self.or_said(BatchConf::read(&file), BatchConf::default())?;
        self.talk.say(
            "Batch jobs are not sandboxed: they have their user's full access to this node.",
        )?;
        let accept = self
            .talk
            .yes("Accept batch jobs from this cluster?", old.accept)?;
        let root = accept && self.talk.yes("Also from root?", old.root)?;
        let others = BatchConf::read_resources(&file).unwrap_or_default().text;
        self.write_kept(
            &file,
            &(BatchConf { accept, root }.to_string() + &others),
            |_| Ok(()),
        )
    }
}
