//! The processes that mos starts itself: `mos-host`, `mos-warden`, `mos-mover`. Not for people; they have no manual page.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use crate::config::{Disabled, Paths};
use crate::guest;
use crate::home::{launch, mover, warden};
use crate::node::LOG_FILTER;
use crate::sys::lent;
use crate::sys::missing::Device;
use crate::sys::unix::{self, Fork};
use crate::sys::{likeness, process, shutdown, spawn};
use crate::wire::client::Client;
use crate::wire::codec;
use crate::wire::node::Opening;

/// Runs one of them, if `name` is one; `args` are those behind the name.
pub fn run(name: &str, args: &[OsString]) -> Option<i32> {
    let run: fn(&[OsString]) -> io::Result<i32> = match name {
        "mos-host" => host,
        "mos-foster" => foster,
        "mos-warden" => warden,
        "mos-mover" => mover,
        "mos-software" => software,
        "mos-relay" => relay,
        "mos-link" => link,
        _ => return None,
    };
    // It was started by a link to this program that all processes have. Where it cannot be named it works all the same.
    let _ = process::set_name(name);
    if name != "mos-foster" {
        log_to_file();
    }
    // What root's mosd has lent it is not to be used but where it is needed.
    lent::is_held();
    Some(match run(args) {
        Ok(status) => {
            log::debug!("{name} exited with {status}");
            status
        }
        Err(error) => {
            match name {
                "mos-host" => crate::migrate::log_host_error(name, &error),
                _ => log::warn!("{name}: {error}"),
            }
            1
        }
    })
}

/// `MOS_LOG_FILE=FILE` makes these processes, which have no terminal, write what they do to a file; `MOS_LOG` is the filter, as for mosd.
fn log_to_file() {
    let Some(path) = std::env::var_os("MOS_LOG_FILE") else {
        return;
    };
    let Ok(file) = std::fs::OpenOptions::new()
        .append(true)
        .create(true)
        .open(path)
    else {
        return;
    };
    let filter = env_logger::Env::new().filter_or(LOG_FILTER, "info");
    env_logger::Builder::from_env(filter)
        .format(|out, record| {
            let text = record.args().to_string().replace(char::is_control, "?");
            writeln!(out, "[{:<5} {}] {text}", record.level(), record.target())
        })
        .target(env_logger::Target::Pipe(Box::new(file)))
        .init();
    std::panic::set_hook(Box::new(|panic| log::error!("{panic}")));
}

fn client() -> io::Result<Client> {
    Client::connect(&Paths::from_env())
}

/// Descriptor 3: the connection; 4: a file with the encoded opening, and the user for whom it was opened.
fn host(_: &[OsString]) -> io::Result<i32> {
    // At shutdown, mosd evacuates the guests. Fork servers inherit the mask, but guests do not.
    shutdown::block_signals()?;
    let conn = TcpStream::from(unix::inherited_fd(3)?);
    let mut bytes = Vec::new();
    std::fs::File::from(unix::inherited_fd(4)?).read_to_end(&mut bytes)?;
    let (opening, uid): (Opening, u32) = codec::decode(&bytes)?;
    // A user's process could not open it.
    let device = Device::open();
    guest::arrive::become_user(uid)?;
    match opening {
        Opening::Migrate(offer) => guest::arrive::run(conn, offer, client()?, device).map(|_| 0),
        other => Err(io::Error::other(format!("unexpected request: {other:?}"))),
    }
}

/// Descriptor 3: the listening socket, to which wardens connect.
fn software(_: &[OsString]) -> io::Result<i32> {
    crate::home::software::serve(unix::inherited_fd(3)?.into()).map(|()| 0)
}

/// Descriptor 3: the connection of a batch job. The argument is the user for whom it was opened.
fn relay(args: &[OsString]) -> io::Result<i32> {
    crate::batch::cluster::serve(unix::inherited_fd(3)?.into(), job(args)?).map(|()| 0)
}

/// Descriptor 3: the listening control socket.
fn link(_: &[OsString]) -> io::Result<i32> {
    crate::link::serve(Paths::from_env(), unix::inherited_fd(3)?.into()).map(|()| 0)
}

fn job<T: serde::de::DeserializeOwned>(args: &[OsString]) -> io::Result<T> {
    let text = args
        .first()
        .ok_or_else(|| io::Error::other("missing job argument"))?;
    ron::from_str(&text.to_string_lossy()).map_err(io::Error::other)
}

/// Started by mosd in the place of a mosrun, whose pid and user are given, and a job: becomes the warden that this one would have started.
fn foster(args: &[OsString]) -> io::Result<i32> {
    let texts: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
    let [pid, uid, job] = &texts[..] else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let number = |_| io::Error::from(io::ErrorKind::InvalidInput);
    let (pid, uid) = (pid.parse().map_err(number)?, uid.parse().map_err(number)?);
    let environment = likeness::take_on(pid, uid)?;
    // A child, as only that is in a namespace of pids which this process has entered.
    if unix::fork()? != Fork::Child {
        return Ok(0);
    }
    let args = [job, FOSTERED];
    Err(spawn::become_same_binary("mos-warden", &args, environment))
}

/// Behind the job of a warden that is nobody's child already.
const FOSTERED: &str = "fostered";

/// Descriptor 3: the connection to mosrun. It must not become the child of who started it. Descriptor 4, if mosd has started it: the device for
/// [`warden::onlookers`], if that is lent.
fn warden(args: &[OsString]) -> io::Result<i32> {
    // mosrun has reported an invalid value.
    Disabled::from_env().unwrap_or_default().apply();
    let fostered = args.get(1).is_some_and(|word| word == FOSTERED);
    if !fostered && unix::fork()? != Fork::Child {
        return Ok(0);
    }
    if fostered && let Ok(device) = unix::inherited_fd(4) {
        // Others of its user are not to get at it.
        process::set_dumpable(false)?;
        warden::onlookers::borrow(Device::lent(device));
    }
    let mut launch = UnixStream::from(unix::inherited_fd(3)?);
    launch.write_all(&[launch::IS_THERE])?;
    warden::run(&job(args)?, launch).map(|()| 0)
}

/// Descriptor 3: the warden; 4: the connection on which the process comes home, or its memory is to follow it, for those jobs.
fn mover(args: &[OsString]) -> io::Result<i32> {
    Disabled::from_env().unwrap_or_default().apply();
    if let [first, rest @ ..] = args
        && first == mover::recovery::RecoveryJob::ARGUMENT
    {
        return mover::recovery::run(&job(rest)?, unix::inherited_fd(3)?.into()).map(|()| 0);
    }
    if let [first, rest @ ..] = args
        && first == mover::freeze_guest::FreezeJob::ARGUMENT
    {
        let (warden, conn) = (unix::inherited_fd(3)?.into(), unix::inherited_fd(4)?.into());
        return mover::freeze_guest::run(&job(rest)?, conn, warden, client()?).map(|()| 0);
    }
    let job: mover::Job = job(args)?;
    let connection = match &job {
        mover::Job::Back { .. } | mover::Job::Follow { .. } => {
            Some(TcpStream::from(unix::inherited_fd(4)?))
        }
        _ => None,
    };
    Ok(mover::run(
        job,
        UnixStream::from(unix::inherited_fd(3)?),
        connection,
        client()?,
    ))
}
