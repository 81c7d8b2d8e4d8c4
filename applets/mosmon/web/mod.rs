//! `mosmon --web`: a read-only dashboard, its JSON documents, and Prometheus metrics.
//!
//! The threads of `collect` query the cluster and update one `model`. The main thread runs `server`,
//! which answers from the model through `site`. A request therefore never waits for a node, and the
//! cost to the cluster does not depend on the number of viewers. The browser's code is in `page`.

mod collect;
mod doctor;
mod documents;
mod history;
mod homes;
mod http;
mod metrics;
mod model;
mod node;
mod server;
mod site;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use crate::sys::launch::plain;
use clap::{Arg, ArgAction, ArgMatches};
use mio::net::TcpListener;

use crate::applets::cluster;
use http::AllowedHosts;
use model::Shared;
use server::Server;
use site::Site;

/// Precedes the URL in the only line of standard output.
pub const ANNOUNCEMENT: &str = "Dashboard: ";

/// The `--web` option.
pub fn address_arg(default: &'static str) -> Arg {
    Arg::new("web")
        .long("web")
        .value_name("ADDR:PORT")
        .num_args(0..=1)
        .default_missing_value(default)
        .value_parser(parse_address)
}

pub fn args() -> [Arg; 3] {
    [
        address_arg("127.0.0.1:8253")
            .conflicts_with_all(["ron", "json"])
            .help("Serve a dashboard and Prometheus metrics [default: 127.0.0.1:8253]"),
        Arg::new("allow-host")
            .long("allow-host")
            .value_name("NAME")
            .action(ArgAction::Append)
            .value_delimiter(',')
            .requires("web")
            .help("With --web: also accept requests for this host name"),
        Arg::new("arguments")
            .long("arguments")
            .action(ArgAction::SetTrue)
            .requires("web")
            .help("With --web: show command arguments, which may hold secrets"),
    ]
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    match text
        .strip_prefix("localhost:")
        .unwrap_or(text)
        .parse::<u16>()
    {
        Ok(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => text
            .parse()
            .map_err(|_| "expected a port, or an IP address and port such as 0.0.0.0:8253"),
    }
}

/// Serves until the process is killed.
pub fn serve(address: SocketAddr, matches: &ArgMatches) -> io::Result<()> {
    let listener = TcpListener::bind(address).map_err(|error| {
        let why = plain(&error);
        io::Error::other(format!(
            "cannot listen on {address}: {why}; give --web another address or port"
        ))
    })?;
    if !address.ip().is_loopback() {
        eprintln!("mosmon: warning: anyone who can connect can see user names and commands");
    }
    if let Err(error) = cluster::connect() {
        eprintln!("mosmon: warning: {error}");
    }
    let model = Shared::default();
    collect::start(&model, matches.get_flag("arguments"))?;
    let own_name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let names = matches.get_many::<String>("allow-host").unwrap_or_default();
    let hosts = AllowedHosts::new(names.chain(&own_name).map(|name| name.trim()));
    let mut url = listener.local_addr()?;
    if url.ip().is_unspecified() {
        url.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    println!("{ANNOUNCEMENT}http://{url}/");
    Server::new(listener, Site::new(model, hosts))?.run()
}
