//! mosmon: the nodes as bars, from one to ten thousand of them.

mod draw;
mod figures;
mod jobs;
mod keys;
mod screen;
mod view;
pub mod web;
mod words;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use crate::config::{HostNames, Paths};
use crate::wire::client::Client;
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::applets::cluster;
use crate::applets::common::{fail, flag, parse};
use crate::applets::encoding::Encoding;
use figures::{Figures, Node, Shown};
pub use screen::Ability;
use screen::{Input, Screen};
use view::{Next, Numbering, View};

/// How often the figures are asked for.
const EVERY: Duration = Duration::from_secs(1);

pub fn command() -> Command {
    let numbering = ["v", "V", "w"];
    let shown = ["s", "m", "f", "c", "l"];
    let exclusive = |arg: Arg, group: &[&'static str]| {
        let own = arg.get_id().clone();
        let others: Vec<&'static str> = group.iter().copied().filter(|id| own != **id).collect();
        arg.conflicts_with_all(others)
    };
    Command::new("mosmon")
        .about("monitor the load and resources of all nodes")
        .version(env!("MOS_VERSION"))
        .disable_version_flag(true)
        .arg(exclusive(
            flag(
                "w",
                "Print node numbers horizontally (easier to read, fits fewer nodes)",
            ),
            &numbering,
        ))
        .arg(exclusive(
            flag("v", "Print node numbers vertically (fits more nodes)"),
            &numbering,
        ))
        .arg(exclusive(
            flag(
                "V",
                "Like -v, without gaps between the bars (fits the most nodes)",
            ),
            &numbering,
        ))
        .arg(flag("t", "Show the number of nodes and CPUs"))
        .arg(flag("d", "Also show nodes that do not respond"))
        .arg(exclusive(flag("s", "Show CPU speeds"), &shown))
        .arg(exclusive(
            flag(
                "m",
                "Show used and total memory; if given twice, swap space",
            )
            .action(ArgAction::Count),
            &shown,
        ))
        .arg(exclusive(
            flag("f", "Show the number of frozen processes"),
            &shown,
        ))
        .arg(exclusive(flag("c", "Show the number of cores"), &shown))
        .arg(exclusive(flag("l", "Show the load (the default)"), &shown))
        .args(Encoding::args(
            "Print all values once in machine-readable form (RON)",
        ))
        .arg(
            Arg::new("jobs")
                .long("jobs")
                .action(ArgAction::SetTrue)
                .conflicts_with_all(["ron", "json", "web"])
                .help("Show the hosts, tasks and processes of your jobs on this machine"),
        )
        .args(web::args())
        .arg(
            Arg::new("version")
                .long("version")
                .action(ArgAction::Version)
                .help("Print version"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    match show(&matches) {
        Ok(status) => status,
        Err(error) => fail("mosmon", error),
    }
}

/// Does it; the status to end with.
fn show(matches: &ArgMatches) -> io::Result<i32> {
    if let Some(address) = matches.get_one("web") {
        return web::serve(*address, matches).map(|()| 0);
    }
    let terminal = io::stdout().is_terminal() && io::stdin().is_terminal();
    let has_screen = terminal && Ability::of_this() != Ability::Lines;
    if matches.get_flag("jobs") {
        if has_screen {
            return jobs::watch();
        }
        jobs::print_once();
        return Ok(0);
    }
    let mut client = cluster::connect()?;
    if let Some(encoding) = Encoding::selected(matches) {
        print!(
            "{}",
            encoding.encode(&nodes(&mut client, &Paths::from_env())?)?
        );
        return Ok(0);
    }
    let view = view_of(matches);
    if !has_screen {
        let all = nodes(&mut client, &Paths::from_env())?;
        let mut text = figures::table(&view.chosen(&all));
        if view.count {
            text += &(figures::count(&all) + "\n");
        }
        print!("{text}");
        return Ok(0);
    }
    // What mosd has to tell is asked for before the terminal is taken: a mistake is then still readable.
    let first = numbered(&mut client)?;
    watch(&mut client, view, first)
}

fn view_of(matches: &ArgMatches) -> View {
    let chosen = [
        ("s", Shown::Speed),
        ("f", Shown::Frozen),
        ("c", Shown::Cores),
    ];
    let shown = chosen.iter().find(|(letter, _)| matches.get_flag(letter));
    View {
        shown: match (matches.get_count("m"), shown) {
            (0, Some((_, shown))) => *shown,
            (0, None) => Shown::Load,
            (1, _) => Shown::Memory,
            _ => Shown::Swap,
        },
        numbering: match (
            matches.get_flag("v"),
            matches.get_flag("V"),
            matches.get_flag("w"),
        ) {
            (true, _, _) => Numbering::Vertical,
            (_, true, _) => Numbering::Tight,
            (_, _, true) => Numbering::Horizontal,
            _ => Numbering::Automatic,
        },
        dead: matches.get_flag("d"),
        count: matches.get_flag("t"),
        ..View::default()
    }
}

fn watch(client: &mut Client, mut view: View, mut nodes: Vec<Node>) -> io::Result<i32> {
    let mut screen = Screen::open()?;
    let mut ask_at = Instant::now() + EVERY;
    let (mut anew, mut viewed) = (true, Paths::from_env());
    loop {
        let (columns, rows) = screen.size()?;
        let picture = draw::draw(&view, &nodes, columns, rows);
        screen.show(&picture, anew)?;
        anew = false;
        let next = match screen.input(ask_at.saturating_duration_since(Instant::now()))? {
            Input::Key(key) => {
                let all = view.chosen(&nodes).len();
                view.key(key, picture.fits, all)
            }
            Input::Resized => Next::Redraw,
            Input::Interrupted => Next::Quit,
            // As the shell says of whom a signal has ended.
            Input::Ended(signal) => return Ok(128 + signal),
            Input::Nothing => Next::Draw,
        };
        match next {
            Next::Quit => return Ok(0),
            Next::Redraw => anew = true,
            Next::Draw => {}
        }
        if Instant::now() >= ask_at {
            match self::nodes(client, &viewed) {
                Ok(known) => nodes = known,
                Err(_) => follow(&mut viewed, client, &mut nodes),
            }
            ask_at = Instant::now() + EVERY;
        }
    }
}

/// mosd has ended: until another one runs, nothing is known of any node.
fn follow(viewed: &mut Paths, client: &mut Client, nodes: &mut [Node]) {
    if let Some(next) = cluster::successor(viewed) {
        *viewed = next;
    }
    match cluster::connect_to(viewed) {
        Ok(fresh) => *client = fresh,
        Err(_) => nodes.iter_mut().for_each(|node| node.alive = false),
    }
}

/// As [`nodes`], for the chart, which has no space for addresses.
fn numbered(client: &mut Client) -> io::Result<Vec<Node>> {
    let nodes = nodes(client, &Paths::from_env())?;
    if nodes.iter().any(|node| node.number.is_none()) {
        let file = Paths::from_env().userview();
        let what = format!(
            "no node numbers are defined; add them to {} or run mosconf",
            file.display()
        );
        return Err(io::Error::other(what));
    }
    Ok(nodes)
}

/// The nodes that have numbers, sorted by number. If none has one, all nodes, sorted by address.
fn nodes(client: &mut Client, paths: &Paths) -> io::Result<Vec<Node>> {
    let hosts = HostNames::of(paths);
    let status = cluster::status(client)?;
    let has_numbers = status.nodes.iter().any(|info| info.number.is_some());
    let mut nodes: Vec<Node> = status
        .nodes
        .iter()
        .filter(|info| info.number.is_some() || !has_numbers)
        .map(|info| Node {
            number: info.number,
            address: info.address,
            host: hosts.of_address(info.address),
            alive: info.alive,
            cut: info.alive && info.trouble.is_some(),
            figures: info
                .load
                .filter(|(load, _)| !load.unknown())
                .map(|(load, _)| Figures::of(&load)),
        })
        .collect();
    nodes.sort_unstable_by_key(|node| (node.number, node.address));
    Ok(nodes)
}
