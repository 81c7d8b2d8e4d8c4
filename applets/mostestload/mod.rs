//! mostestload: a program to try a cluster with. It computes, uses memory and makes system calls.

mod file;
mod memory;
mod options;
mod time;

use std::ffi::OsString;
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::sys::launch::{interface_open, plain};
use crate::sys::process;

use crate::applets::common::{USAGE, fail, parse};
use file::Target;
use memory::Memory;
pub use options::command;
use options::{Calls, Kind, MEGABYTE, Plan, plan};

/// Rounds of a unit of work, and of the part between two looks at the clock.
const UNIT: u64 = 1 << 22;
const PART: u64 = 1 << 18;
/// System calls between two looks at the clock.
const SOME: u64 = 16;
/// How often it is looked where the program is.
const OFTEN: Duration = Duration::from_millis(50);

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    if matches.get_one::<String>("h").is_some_and(String::is_empty) {
        return parse(command(), &["mostestload".into(), "--help".into()])
            .err()
            .unwrap_or(0);
    }
    let plan = match plan(&matches) {
        Ok(plan) => plan,
        Err(what) => {
            eprintln!("mostestload: {what}");
            return USAGE;
        }
    };
    match Load::begin(&plan).and_then(Load::run) {
        Ok(()) => 0,
        Err(error) => fail("mostestload", plain(&error)),
    }
}

/// A run, and what it has done.
struct Load<'a> {
    plan: &'a Plan,
    begun: Instant,
    memory: Memory,
    target: Option<Target>,
    units: u64,
    /// What was computed so far: the same for the same work, wherever it was done.
    result: u64,
    calls: u64,
    chunks: u64,
    /// How often it has moved, and when that was looked up.
    moves: i64,
    looked: Instant,
}

impl Load<'_> {
    fn begin(plan: &Plan) -> io::Result<Load<'_>> {
        let begun = Instant::now();
        if !plan.sleep.is_zero() {
            say(plan, || format!("sleeping for {:?}", plan.sleep));
            std::thread::sleep(plan.sleep);
        }
        if plan.memory > 0 {
            say(plan, || format!("filling {} MB", plan.memory / MEGABYTE));
        }
        let memory = Memory::fill(
            plan.memory,
            plan.random_memory,
            plan.time.map(|time| time / 2),
        )?;
        if memory.size() < plan.memory {
            let (size, wanted) = (memory.size() / MEGABYTE, plan.memory / MEGABYTE);
            eprintln!(
                "mostestload: filled only {size} of {wanted} MB within the CPU time limit; increase -t"
            );
        }
        let files = plan.calls.iter().filter(|calls| calls.kind != Kind::Other);
        let target = files.map(|calls| Target::new(plan, calls)).next();
        say(plan, || match plan.time {
            Some(time) => format!("running for {time:?} of CPU time"),
            None => "running without a time limit".to_owned(),
        });
        Ok(Load {
            plan,
            begun,
            memory,
            target: target.transpose()?,
            units: 0,
            result: 1,
            calls: 0,
            chunks: 0,
            moves: interface_open("nmigs", 0, 0).unwrap_or(0),
            looked: begun,
        })
    }

    fn run(mut self) -> io::Result<()> {
        match &self.plan.calls {
            Some(calls) => {
                while self.chunk(calls)? && self.compute(self.plan.units.unwrap_or(0))? {}
            }
            None => {
                self.compute(self.plan.units.unwrap_or(u64::MAX))?;
            }
        }
        self.memory.check()?;
        if self.plan.report {
            self.report()?;
        }
        Ok(())
    }

    /// Does so many units of work; false if the time was over before.
    fn compute(&mut self, units: u64) -> io::Result<bool> {
        for _ in 0..units {
            for _ in 0..UNIT / PART {
                if self.is_over()? {
                    return Ok(false);
                }
                self.result = work(PART, self.result);
            }
            self.units += 1;
        }
        Ok(true)
    }

    /// Makes a chunk of system calls; false if that was the last, or the time was over before.
    fn chunk(&mut self, calls: &Calls) -> io::Result<bool> {
        for call in 0..calls.count {
            if call % SOME == 0 && self.is_over()? {
                return Ok(false);
            }
            match &mut self.target {
                Some(target) => target.call()?,
                None => drop(process::parent()),
            }
            self.calls += 1;
        }
        self.chunks += 1;
        say(self.plan, || format!("made {} syscalls", self.calls));
        Ok(calls.chunks != Some(self.chunks))
    }

    fn is_over(&mut self) -> io::Result<bool> {
        if self.plan.migrations && self.looked.elapsed() >= OFTEN {
            self.looked = Instant::now();
            self.look_where()?;
        }
        self.memory.is_time_over(self.plan.time)
    }

    /// Says if it has moved.
    fn look_where(&mut self) -> io::Result<()> {
        // Outside of mosrun nothing moves.
        let Ok(moves) = interface_open("nmigs", 0, 0) else {
            return Ok(());
        };
        if moves != self.moves {
            self.moves = moves;
            let place = match interface_open("whereami", 0, 0)? {
                0 => "home".to_owned(),
                number @ 1..=0xffff => format!("node {number}"),
                address => Ipv4Addr::from(address as u32).to_string(),
            };
            println!(
                "after {:.2} s: at {place}",
                self.begun.elapsed().as_secs_f64()
            );
        }
        Ok(())
    }

    fn report(&self) -> io::Result<()> {
        println!("time: {:.2} s", self.begun.elapsed().as_secs_f64());
        println!("CPU time: {:.2} s", time::used()?.as_secs_f64());
        println!("units of work: {}, result {:016x}", self.units, self.result);
        println!("system calls: {}", self.calls);
        println!("memory: {} MB", self.memory.size() / MEGABYTE);
        if let Ok(moves) = interface_open("nmigs", 0, 0) {
            println!("migrations: {moves}");
        }
        Ok(())
    }
}

/// Goes on from `state` by so many rounds, none of which can be left out.
fn work(rounds: u64, state: u64) -> u64 {
    (0..rounds).fold(state, |state, round| {
        let next = (state ^ round).wrapping_mul(0xd134_2543_de82_ef95);
        next ^ (next >> 32)
    })
}

fn say(plan: &Plan, what: impl FnOnce() -> String) {
    if plan.verbose {
        eprintln!("mostestload: {}", what());
    }
}
