//! mossetpe: makes mosd read the configuration, shows which nodes it has, or turns this node off.

use std::ffi::OsString;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use crate::config::{Paths, QueueConf, read_text};
use crate::wire::control::{Admin, FromMosd, Nodes, ToMosd};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use crate::applets::cluster;
use crate::applets::common::{fail, flag, parse};
use crate::applets::mosctl::order;

pub fn command() -> Command {
    Command::new("mossetpe")
        .about("reload this node's configuration, or list the configured nodes")
        .version(env!("MOS_VERSION"))
        .override_usage("mossetpe [-m FILE] [-p ADDRESS] [-A]\n       mossetpe -r | -R\n       mossetpe -off [-A]")
        .arg(
            Arg::new("m")
                .short('m')
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Read the node map from FILE instead of /etc/mosix/mosix.map"),
        )
        .arg(
            Arg::new("p")
                .short('p')
                .value_name("ADDRESS")
                .value_parser(value_parser!(Ipv4Addr))
                .help("Set this node's address, overriding /etc/mosix/mosip and automatic detection"),
        )
        .arg(flag("A", "Do not wait for the migrations that the new configuration requires"))
        .arg(flag("r", "List the nodes of this cluster").conflicts_with_all(["m", "p", "A", "R", "off"]))
        .arg(flag("R", "List the nodes of all clusters").conflicts_with_all(["m", "p", "A", "off"]))
        .arg(
            Arg::new("off")
                .long("off")
                .action(ArgAction::SetTrue)
                .conflicts_with_all(["m", "p"])
                .help("Expel guests, bring this node's processes home, and leave the cluster"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    // The manual's form is -off.
    let args: Vec<OsString> = args
        .iter()
        .map(|word| {
            if word == "-off" {
                "--off".into()
            } else {
                word.clone()
            }
        })
        .collect();
    let matches = match parse(command(), &args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    match act(&matches) {
        Ok(()) => 0,
        Err(error) => fail("mossetpe", error),
    }
}

fn act(matches: &ArgMatches) -> io::Result<()> {
    let wait = !matches.get_flag("A");
    if matches.get_flag("r") || matches.get_flag("R") {
        return show(matches.get_flag("R"));
    }
    if matches.get_flag("off") {
        return order(Admin::Off { wait });
    }
    let map = matches.get_one::<PathBuf>("m");
    order(Admin::Configure {
        map: map.map(std::path::absolute).transpose()?,
        address: matches.get_one("p").copied(),
        partners: None,
        wait,
    })?;
    check_queue_conf()
}

/// mosd reads this file separately, so that an error in it affects only the queue.
fn check_queue_conf() -> io::Result<()> {
    let paths = Paths::from_env();
    let text = read_text(&paths.queue()).map_err(|error| io::Error::other(error.to_string()))?;
    match QueueConf::syntax_errors(&text.unwrap_or_default(), &paths).first() {
        Some(error) => Err(io::Error::other(error.to_string())),
        None => Ok(()),
    }
}

fn show(all: bool) -> io::Result<()> {
    let mut client = cluster::connect()?;
    if cluster::report(&mut client)?.off {
        eprintln!(
            "mossetpe: this node is turned off; run mossetpe without options to rejoin the cluster"
        );
        return Ok(());
    }
    let FromMosd::World { own, partners } = client.ask(&ToMosd::World)? else {
        return Err(cluster::unexpected());
    };
    let each = |ranges: &[Nodes], of: &str| {
        for (first, count) in ranges {
            for offset in 0..*count {
                println!("{}{of}", Ipv4Addr::from(u32::from(*first) + offset));
            }
        }
    };
    each(&own, "");
    if all {
        for (name, ranges) in &partners {
            each(ranges, &format!(" {name}"));
        }
    }
    Ok(())
}
