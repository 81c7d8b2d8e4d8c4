//! A simulated Slurm that answers the command lines of `sbatch`, `squeue` and `scancel`.
//! The tests `slurm::site` of the system suite cause each of its events in a real Slurm.

use crate::allocations::slurm::client::{Machine, Printed};
use crate::simulate::random::Random;

pub const CPUS: u32 = 16;
/// How long squeue lists a job that has ended.
const MIN_JOB_AGE_S: f64 = 300.0;
const REQUEUE_DELAY_S: f64 = 120.0;

pub struct Job {
    /// Unlike the ID, this is never reused.
    pub serial: u64,
    pub id: u64,
    /// The script and the comment.
    marks: String,
    pub is_foreign: bool,
    pub state: &'static str,
    /// When it may start, or has ended.
    pub at: f64,
    /// The rest of its time limit. It decreases only while the job runs.
    pub left_s: f64,
    /// The end of its grace time.
    pub preempted_until: Option<f64>,
    pub requeues: bool,
    pub resumes_at: f64,
}

/// Each field `*_until` is the end of a condition.
pub struct Slurm {
    pub now: f64,
    pub random: Random,
    pub jobs: Vec<Job>,
    pub limit_s: f64,
    pub mean_wait_s: f64,
    pub controller_down_until: f64,
    pub partition_down_until: f64,
    pub partition_drained_until: f64,
    /// sbatch times out, whether or not the job is accepted.
    pub busy_until: f64,
    pub quiet_until: f64,
    /// `MaxSubmitJobs` is 1.
    pub limited_until: f64,
    pub last_id: u64,
    last_serial: u64,
    pub calls: u64,
}

impl Job {
    pub fn is_live(&self) -> bool {
        self.state == "PENDING" || self.has_node()
    }

    pub fn has_node(&self) -> bool {
        matches!(self.state, "RUNNING" | "SUSPENDED")
    }

    pub fn end(&mut self, state: &'static str, now: f64) {
        (self.state, self.at) = (state, now);
    }
}

impl Slurm {
    pub fn new(seed: u64, limit_s: f64, mean_wait_s: f64) -> Slurm {
        Slurm {
            now: 0.0,
            random: Random::new(seed),
            jobs: Vec::new(),
            limit_s,
            mean_wait_s,
            controller_down_until: 0.0,
            partition_down_until: 0.0,
            partition_drained_until: 0.0,
            busy_until: 0.0,
            quiet_until: 0.0,
            limited_until: 0.0,
            last_id: 0,
            last_serial: 0,
            calls: 0,
        }
    }

    pub fn is_up(&self) -> bool {
        self.now >= self.controller_down_until
    }

    pub fn own(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter().filter(|it| !it.is_foreign && it.is_live())
    }

    pub fn add(&mut self, marks: String, is_foreign: bool) -> u64 {
        (self.last_id, self.last_serial) = (self.last_id + 1, self.last_serial + 1);
        self.jobs.push(Job {
            serial: self.last_serial,
            id: self.last_id,
            marks,
            is_foreign,
            state: "PENDING",
            at: self.now + self.random.exponential(self.mean_wait_s),
            left_s: self.limit_s,
            preempted_until: None,
            requeues: false,
            resumes_at: 0.0,
        });
        self.last_id
    }

    /// Call when the script of a job has exited, or is killed.
    pub fn complete(&mut self, serial: u64, state: &'static str) {
        let job = self.jobs.iter_mut().find(|it| it.serial == serial);
        let Some(job) = job.filter(|it| it.has_node()) else {
            return;
        };
        match job.preempted_until.take() {
            Some(_) if job.requeues => {
                job.end("PENDING", self.now + REQUEUE_DELAY_S);
                job.left_s = self.limit_s;
            }
            Some(_) => job.end("PREEMPTED", self.now),
            None => job.end(state, self.now),
        }
    }

    /// Jobs keep running without the controller, but nothing else happens to them.
    pub fn advance(&mut self, step_s: f64) {
        self.now += step_s;
        let (now, is_up, mut killed) = (self.now, self.is_up(), Vec::new());
        for job in &mut self.jobs {
            job.left_s -= step_s * f64::from(job.state == "RUNNING");
            let is_over = job.left_s <= 0.0 || job.preempted_until.is_some_and(|it| now >= it);
            match job.state {
                _ if !is_up => {}
                "PENDING" if now >= job.at.max(self.partition_down_until) => job.state = "RUNNING",
                "SUSPENDED" if now >= job.resumes_at => job.state = "RUNNING",
                "RUNNING" if is_over => killed.push(job.serial),
                _ => {}
            }
        }
        killed
            .into_iter()
            .for_each(|it| self.complete(it, "TIMEOUT"));
        (self.jobs).retain(|it| it.is_live() || now - it.at < MIN_JOB_AGE_S);
    }

    fn sbatch(&mut self, args: &[String]) -> Result<String, &'static str> {
        let comment = args
            .iter()
            .rev()
            .find_map(|it| it.strip_prefix("--comment="));
        let marks = format!("{}|{}", args.last().unwrap(), comment.unwrap_or("(null)"));
        if self.now < self.partition_drained_until {
            return Err("Required partition not available (inactive or drain)");
        } else if self.now < self.limited_until && self.own().count() > 0 {
            return Err("QOSMaxSubmitJobPerUserLimit");
        } else if self.now < self.busy_until {
            if self.random.below(2) == 0 {
                self.add(marks, false);
            }
            return Err("Socket timed out on send/recv operation");
        }
        let id = self.add(marks, false);
        Ok(String::from_iter(
            (self.now >= self.quiet_until).then(|| format!("{id}\n")),
        ))
    }

    fn squeue(&self) -> String {
        let line = |job: &Job| {
            let end = job.preempted_until.unwrap_or(self.now + job.left_s);
            let left = match job.left_s as i64 {
                ..0 => "INVALID".into(),
                seconds => format!("{}:{:02}", seconds / 60, seconds % 60),
            };
            let Job {
                id, state, marks, ..
            } = job;
            format!("{id}|{state}|{CPUS}|1|N/A|{end:.0}@|{left}|None|{marks}\n")
        };
        self.jobs.iter().map(line).collect()
    }

    fn scancel(&mut self, args: &[String]) {
        let is_named = |it: &&mut Job| it.is_live() && args.contains(&it.id.to_string());
        for job in self.jobs.iter_mut().filter(is_named) {
            assert!(!job.is_foreign, "foreign job {} was cancelled", job.id);
            job.end("CANCELLED", self.now);
        }
    }
}

impl Machine for Slurm {
    fn run(&mut self, program: &str, args: &[String]) -> Result<Printed, String> {
        self.calls += 1;
        let stdout = match program {
            _ if !self.is_up() => Err("Unable to contact slurm controller (connect failure)")?,
            "sbatch" => self.sbatch(args)?,
            "squeue" => self.squeue(),
            "scontrol" => {
                let job = self.jobs.iter().find(|it| it.id.to_string() == args[2]);
                job.ok_or("Invalid job id specified")?.marks.clone()
            }
            _ => {
                self.scancel(args);
                String::new()
            }
        };
        let stderr = String::new();
        Ok(Printed { stdout, stderr })
    }

    fn seconds_since_epoch(&self) -> f64 {
        self.now
    }

    fn uid(&self) -> u32 {
        1000
    }
}
