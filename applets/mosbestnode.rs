//! mosbestnode: the best node to run a new program on.

use std::ffi::OsString;
use std::io;

use crate::wire::control::NodeInfo;
use clap::{Arg, ArgAction, Command, value_parser};

use crate::applets::cluster;
use crate::applets::common::{fail, parse};

pub fn command() -> Command {
    let flag = |name: &'static str, letter: char, help: &'static str| {
        Arg::new(name)
            .short(letter)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    Command::new("mosbestnode")
        .about("print the best node for a new program")
        .version(env!("MOS_VERSION"))
        .arg(flag(
            "number",
            'u',
            "Print the node number, if it has one, instead of the address",
        ))
        .arg(flag(
            "ask-only",
            'n',
            "Query only; do not tell the node to expect a new program",
        ))
        .arg(flag("wait", 'w', "Wait until a suitable node is available"))
        .arg(
            Arg::new("memory")
                .short('m')
                .value_name("MB")
                .default_value("0")
                .value_parser(value_parser!(u32))
                .help("Consider only nodes with at least MB megabytes of free memory"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let memory = matches.get_one("memory").copied().unwrap_or(0);
    let wait = matches.get_flag("wait");
    match best(memory, wait, !matches.get_flag("ask-only")) {
        Ok(node) => {
            println!("{}", shown(node.as_ref(), matches.get_flag("number")));
            0
        }
        Err(error) => fail("mosbestnode", error),
    }
}

fn best(memory: u32, wait: bool, starts: bool) -> io::Result<Option<NodeInfo>> {
    let mut client = cluster::connect()?;
    cluster::best(&mut client, memory, wait, starts)
}

/// As the manual has it: an address, or the number if it is wanted and there is one; 0 when there is no such node.
fn shown(node: Option<&NodeInfo>, number: bool) -> String {
    match node {
        None => "0".to_string(),
        Some(NodeInfo {
            number: Some(n), ..
        }) if number => n.to_string(),
        Some(node) => node.address.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn nodes_are_shown_as_asked_for() {
        let mut node = NodeInfo {
            address: Ipv4Addr::new(10, 0, 0, 7),
            name: Ipv4Addr::new(10, 0, 0, 7),
            number: Some(7),
            alive: true,
            trouble: None,
            load: None,
        };
        assert_eq!(shown(Some(&node), false), "10.0.0.7");
        assert_eq!(shown(Some(&node), true), "7");
        node.number = None;
        assert_eq!(shown(Some(&node), true), "10.0.0.7");
        assert_eq!(shown(None, true), "0");
    }
}
