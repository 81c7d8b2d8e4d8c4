//! Job traces in the Standard Workload Format (SWF) of the Parallel Workloads Archive.

use std::io::{self, BufRead, Read};

use super::random::Random;

const FIELDS: usize = 18;
const MAX_LINE: u64 = 64 << 10;

/// Times are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceJob {
    pub submit: u32,
    pub run: u32,
    pub requested: Option<u32>,
    pub cpus: u32,
    pub user: u32,
}

#[derive(Debug, Default)]
pub struct Trace {
    /// In order of submission.
    pub jobs: Vec<TraceJob>,
    /// The size of the machine, if the header states it.
    pub cpus: Option<u32>,
    /// Records of jobs that never ran, and of partial executions.
    pub skipped: usize,
}

impl Trace {
    /// # Errors
    ///
    /// Those of `input`, or `InvalidData` with the number of the first invalid line.
    pub fn read(mut input: impl BufRead) -> io::Result<Trace> {
        let (mut trace, mut bytes) = (Trace::default(), Vec::new());
        for number in 1u64.. {
            bytes.clear();
            let result = match (&mut input).take(MAX_LINE).read_until(b'\n', &mut bytes)? as u64 {
                0 => break,
                _ if bytes.starts_with(b"\x1f\x8b") => {
                    Err("the file is compressed; use gunzip".into())
                }
                _ if bytes.contains(&0) => {
                    Err("the file is binary or in UTF-16; convert it to UTF-8".into())
                }
                _ if bytes.trim_ascii().contains(&b'\r') => {
                    Err("lines end in CR; convert the line ends to LF".into())
                }
                MAX_LINE => Err("the line is too long".into()),
                _ => trace.add(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}')),
            };
            result.map_err(|why| {
                io::Error::new(io::ErrorKind::InvalidData, format!("line {number}: {why}"))
            })?;
        }
        trace.jobs.sort_by_key(|job| job.submit);
        Ok(trace)
    }

    fn add(&mut self, line: &str) -> Result<(), String> {
        let (record, comment) = line.split_once(';').unwrap_or((line, ""));
        if let Some((label, value)) = comment.trim().split_once(':') {
            let count = value
                .split_whitespace()
                .next()
                .and_then(|it| it.parse().ok());
            match (label, count) {
                ("MaxProcs", Some(1..)) => self.cpus = count,
                ("MaxNodes", Some(1..)) => self.cpus = self.cpus.or(count),
                _ => {}
            }
        }
        let fields: Vec<&str> = record.split_whitespace().collect();
        match fields.len() {
            0 => return Ok(()),
            FIELDS.. => {}
            found => return Err(format!("expected {FIELDS} fields, found {found}")),
        }
        // Fields are numbered from 1, and a negative value means unknown.
        let field = |number: usize| match fields[number - 1].parse::<f64>() {
            Ok(value) if value <= u32::MAX.into() => {
                Ok((value >= 0.0).then_some(value.round() as u32))
            }
            _ => Err(format!("field {number} is not a number up to {}", u32::MAX)),
        };
        let positive = |number| field(number).map(|value| value.filter(|it| *it > 0));
        let is_partial = matches!(field(11)?, Some(2..=4));
        match (field(2)?, field(4)?, positive(5)?.or(positive(8)?)) {
            (Some(submit), Some(run), Some(cpus)) if !is_partial => self.jobs.push(TraceJob {
                submit,
                run,
                requested: positive(9)?,
                cpus,
                user: field(12)?.unwrap_or(0),
            }),
            _ => self.skipped += 1,
        }
        Ok(())
    }

    /// 2,000 random jobs of eight users, with 1 to 64 CPUs each, for a machine with 64.
    pub fn synthetic(seed: u64) -> Trace {
        let (mut random, mut clock) = (Random::new(seed), 0.0);
        let job = |_| {
            clock += random.exponential(350.0);
            let run = 60.0 + random.exponential(1800.0);
            TraceJob {
                submit: clock as u32,
                run: run as u32,
                requested: Some((run * (1.0 + 2.0 * random.unit())) as u32),
                cpus: 1 << random.below(7).min(random.below(7)),
                user: 1 + random.below(8) as u32,
            }
        };
        Trace {
            jobs: (0..2000).map(job).collect(),
            cpus: Some(64),
            skipped: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_and_cancelled_jobs_are_handled() {
        let text = "\u{feff}; MaxProcs: 8\r\n; MaxNodes: 4\r\n\r\n\
            1 9 0 -1 -1 -1 -1 2 60 -1 5 3 1 1 1 1 -1 -1\r\n\
            2 10 0 30.0 -1 -1 -1 4 -1 -1 1 3 1 1 1 1 -1 -1";
        let trace = Trace::read(text.as_bytes()).unwrap();
        assert_eq!((trace.cpus, trace.skipped), (Some(8), 1));
        assert_eq!(
            trace.jobs,
            [TraceJob {
                submit: 10,
                run: 30,
                requested: None,
                cpus: 4,
                user: 3
            }]
        );
    }

    #[test]
    fn errors_name_the_line() {
        for line in ["1 2 3".into(), "NaN ".repeat(18), "1".repeat(70_000)] {
            let error = Trace::read(format!(";\n{line}").as_bytes()).unwrap_err();
            assert!(error.to_string().starts_with("line 2: "), "{error}");
        }
    }
}
