//! Messages and connections between processes on two nodes, against a native connection between the same CPUs.

use std::io;

use super::lab::{Lab, Worker};
use super::report::{About, Figure, Ratio};
use super::taking::{one, placed};

const SHORT: u64 = 64;
const LONG: u64 = 64 << 10;

pub fn measure(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let streams = about.name.ends_with("-stream");
    placed(lab, |lab, placement| {
        let (mut here, mut there) = (lab.at_home()?, lab.at_home()?);
        let [mut home, mut far] = lab.connected()?;
        here.ask(&format!("messages {}", there.pid()))?;
        there.ask(&format!("messages {}", here.pid()))?;
        lab.send_out(there.pid())?;
        // For their mailboxes both have a host, also the one at home.
        if !about.name.starts_with("messages") {
            here.connect(&mut there)?;
        }
        if about.name.starts_with("homeward") {
            here.ask("time-out")?;
        }
        let talk = |one: &mut Worker, other: &mut Worker, count: u64| {
            let (asks, answers) = match streams {
                true => ("send", "receive"),
                false => ("ping", "pong"),
            };
            let sizes = match streams {
                true => LONG.to_string(),
                false => format!("{SHORT} {SHORT}"),
            };
            other.tell(&format!("{answers} {sizes} {count}"))?;
            let time = one.ask(&format!("{asks} {sizes} {count}"))?;
            other.answer().map(|_| time)
        };
        let pairs = lab.in_turns(
            &mut |count| talk(&mut here, &mut there, count),
            &mut |count| talk(&mut home, &mut far, count),
        )?;
        let pairs = match streams {
            true => pairs.speeds(LONG as f64),
            false => pairs.scaled(1e-3),
        };
        Ok(one(Figure::compared(about, placement, Ratio::Of, &pairs)))
    })
}
