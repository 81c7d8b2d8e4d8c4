//! What `mosrun -b` expects of this user's programs, and where it starts them therefore.

use std::io;

use crate::config::read_text;
use crate::home::habits::{self, Habits, Prospect};
use serde::Serialize;

use crate::applets::common::visible;
use crate::applets::encoding::Encoding;

#[derive(Serialize)]
struct Program {
    name: String,
    /// Of processor time.
    seconds: f64,
    calls: u64,
    bytes: u64,
    starts: Prospect,
}

/// Shows those that have `part` in their names.
pub fn programs(part: Option<&str>, encoding: Option<Encoding>) -> io::Result<()> {
    let mut habits = Habits::default();
    if let Some(file) = habits::file() {
        habits.read(&read_text(&file)?.unwrap_or_default());
    }
    let program = |(name, used): (&[u8], habits::Used)| Program {
        name: String::from_utf8_lossy(name).into_owned(),
        seconds: used.seconds,
        calls: used.calls as u64,
        bytes: used.bytes as u64,
        starts: habits.prospect(name),
    };
    let mut all: Vec<Program> = habits.all().map(program).collect();
    all.retain(|one| one.name.contains(part.unwrap_or_default()));
    all.sort_by(|a, b| b.seconds.total_cmp(&a.seconds).then(a.name.cmp(&b.name)));
    if let Some(encoding) = encoding {
        print!("{}", encoding.encode(&all)?);
        return Ok(());
    }
    println!(
        "{:>9} {:>8} {:>9}  {:<26} PROGRAM",
        "SECONDS", "CALLS", "KB", "STARTS"
    );
    for one in all {
        let starts = match one.starts {
            Prospect::Short => "at home: too short",
            Prospect::ForksWorkers => "at home: children migrate",
            Prospect::MayGain => "best node",
            Prospect::Whole => "best node, whole script",
        };
        let (seconds, calls, kb) = (one.seconds, one.calls, one.bytes / 1000);
        println!(
            "{seconds:>9.3} {calls:>8} {kb:>9}  {starts:<26} {}",
            visible(&one.name)
        );
    }
    Ok(())
}
