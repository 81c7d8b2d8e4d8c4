//! mosrun, mosenv and mosnative: programs that can move, and programs that cannot.

mod batch;
mod help;
mod instead;
mod job;
mod queueing;
mod report;
#[cfg(test)]
mod tests;
mod wanted;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;

use crate::config::{BestNode, Disabled, MosrunConf, Paths, journal};
use crate::home::launch::{self, Checkpoints, Location, Options};
use crate::home::restart::restart;
use crate::home::summary::Format;
use crate::sys::launch::{NOT_STARTED, plain};
use crate::sys::unix;
use clap::Command;

use crate::applets::checkpoint;
use crate::applets::common::{fail, leave_wrapper};
use crate::applets::encoding::Encoding;
use crate::applets::queue::{self, MOST};
use crate::applets::workers::Workers;
use batch::BatchOptions;
pub use help::{command, command_batch, command_env, command_native};
use instead::Instead;
pub use job::JobOptions;
use wanted::Wanted;
pub use wanted::{Mistake, mistake};

/// What the program interface takes, by which the commands of a queue say what they need.
const MOST_MEMORY: u32 = 262_143;

pub fn run(args: &[OsString]) -> i32 {
    start("mosrun", command(), BatchOptions::default(), args)
}

pub fn run_env(args: &[OsString]) -> i32 {
    start("mosenv", command_env(), BatchOptions::default(), args)
}

pub fn run_batch(args: &[OsString]) -> i32 {
    start("mosbatch", command_batch(), BatchOptions::mosbatch(), args)
}

pub fn run_native(args: &[OsString]) -> i32 {
    match args.get(1).map(|word| word.as_bytes()) {
        Some(b"--help" | b"-h") => show_help(command_native()),
        Some(b"--version" | b"-V") => show_version("mosnative"),
        Some(b"--") if args.len() > 2 => failed("mosnative", launch::exec_native(&args[2..])),
        Some(word) if !word.starts_with(b"-") => {
            failed("mosnative", launch::exec_native(&args[1..]))
        }
        _ => usage("mosnative", "missing program"),
    }
}

fn start(name: &str, command: Command, batch: BatchOptions, args: &[OsString]) -> i32 {
    if let Err(why) = Disabled::from_env() {
        return failed(name, (NOT_STARTED, why));
    }
    let paths = Paths::from_env();
    let wishes = wishes(name, &paths);
    let mut job = JobOptions {
        batch,
        ..JobOptions::default()
    };
    let mut wanted = parse(beginning(&wishes), &mut job, &args[1..]).and_then(|mut wanted| {
        job.batch.finish(&mut wanted)?;
        job.queued.check(&wanted, job.batch.is_native())?;
        job.check_workers(&wanted)?;
        if let Wanted::Run(options) | Wanted::Queue(_, options) = &mut wanted {
            insist(&wishes, options)?;
            // A batch job's paths are those of its node.
            if !job.is_batch_job() {
                options.checkpoints.anchor();
            }
        }
        Ok(wanted)
    });
    if let Ok(Wanted::Run(options) | Wanted::Queue(_, options)) = &mut wanted
        && let Err(error) = job
            .export_workers(options)
            .and_then(|()| job.request_summary(options))
    {
        return failed(name, (NOT_STARTED, plain(&error)));
    }
    if let Ok(Wanted::Run(options) | Wanted::Queue(_, options) | Wanted::Restart(_, _, options)) =
        &mut wanted
        && let Err(error) = job.queued.detach(options)
    {
        return failed(name, (NOT_STARTED, plain(&error)));
    }
    match wanted {
        Ok(Wanted::Run(options)) => {
            journal::note(&paths, &said(name, &args[1..]));
            if !job.is_batch_job() {
                checkpoint::warn(name, &options.checkpoints);
            }
            failed(name, job.exec(options))
        }
        Ok(Wanted::Queue(most, options)) => {
            journal::note(&paths, &said(name, &args[1..]));
            if !job.is_batch_job() {
                checkpoint::warn(name, &options.checkpoints);
            }
            queue::run(name, most, options, job)
        }
        Ok(Wanted::Restart(file, others, mut place)) => {
            journal::note(&paths, &said(name, &args[1..]));
            leave_wrapper(&mut place)
                .and_then(|()| job.prepare_restart(&file, &place))
                .and_then(|()| job.place_restart(&mut place))
                .map_err(|error| (NOT_STARTED, plain(&error)))
                .and_then(|()| restart(&file, &others, &place))
                .unwrap_or_else(|why| failed(name, why))
        }
        Ok(Wanted::Inspect(file, encoding, mut place)) => match leave_wrapper(&mut place) {
            Ok(()) => checkpoint::inspect(name, &file, encoding),
            Err(error) => fail(name, plain(&error)),
        },
        Ok(Wanted::Help) => show_help(command),
        Ok(Wanted::Version) => show_version(name),
        Err(Mistake(what)) => usage(name, &what),
    }
}

/// The valid settings in `mosrun.conf`. Warns about the rest.
pub fn wishes(name: &str, paths: &Paths) -> MosrunConf {
    let (conf, errors) = MosrunConf::read_valid(&paths.mosrun());
    for error in errors {
        let denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        let advice = match std::fs::File::open(&error.file).is_err_and(denied) {
            true => "make the file readable by all users",
            false => "correct it",
        };
        eprintln!("{name}: {error}; ask the administrator to {advice}");
    }
    conf
}

/// What is noted of a run.
pub fn said(name: &str, args: &[OsString]) -> String {
    let words: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
    format!("user {} runs {name} {}", unix::uid(), words.join(" "))
}

/// The options that the administrator wants where the user says nothing.
pub fn beginning(wishes: &MosrunConf) -> Options {
    Options {
        start: match wishes.best {
            BestNode::User => Location::Home,
            BestNode::Default | BestNode::Force => Location::Best,
        },
        unsupported: wishes.unsupported,
        portable: wishes.portable.then_some(true),
        no_learning: wishes.no_learning,
        ..Options::default()
    }
}

/// What the administrator does not leave to ordinary users.
pub fn insist(wishes: &MosrunConf, options: &mut Options) -> Result<(), Mistake> {
    if unix::uid() == 0 {
        return Ok(());
    }
    if wishes.best == BestNode::Force {
        options.start = Location::Best;
    }
    if wishes.need_memory {
        options.needmem = options.needmem.or_else(launch::inherited_memory);
    }
    if wishes.need_memory && options.needmem.is_none() {
        return mistake("this node requires the program's memory size; specify it with -mMB");
    }
    Ok(())
}

fn failed(name: &str, (status, why): (i32, String)) -> i32 {
    eprintln!("{name}: {why}");
    status
}

pub fn usage(name: &str, what: &str) -> i32 {
    let word = name.trim_start_matches("mos");
    eprintln!("{name}: {what} (see \"mos {word} --help\")");
    NOT_STARTED
}

pub fn show_help(mut command: Command) -> i32 {
    print!("{}", command.render_help());
    0
}

pub fn show_version(name: &str) -> i32 {
    println!("{name} {}", env!("MOS_VERSION"));
    0
}

/// Reads options up to the program's name; what follows belongs to the program. `options` holds where nothing is said.
fn parse(mut options: Options, job: &mut JobOptions, args: &[OsString]) -> Result<Wanted, Mistake> {
    let (mut rest, mut instead) = (args, Instead::default());
    let before = options.clone();
    while let Some((word, after)) = rest.split_first() {
        let bytes = word.as_bytes();
        match bytes {
            b"--help" => return Ok(Wanted::Help),
            b"--version" | b"-V" => return Ok(Wanted::Version),
            b"--portable" | b"--no-portable" => {
                options.portable = Some(bytes == b"--portable");
                rest = after;
            }
            b"--intercept" => (options.intercept, rest) = (Some(true), after),
            b"--no-intercept" => (options.intercept, rest) = (Some(false), after),
            b"--survive" => (options.survives, rest) = (true, after),
            b"--no-survive" => {
                (options.survives, job.declines_survive, rest) = (false, true, after)
            }
            b"--local-counts" => (job.has_local_counts, rest) = (true, after),
            b"--retry-tasks" => (job.retries_tasks, rest) = (true, after),
            b"--tree" => (options.checkpoints.tree, rest) = (true, after),
            b"--truncate" => (instead.truncate, rest) = (true, after),
            b"--ron" => (instead.encoding, rest) = (Some(Encoding::Ron), after),
            b"--json" => (instead.encoding, rest) = (Some(Encoding::Json), after),
            b"--" => {
                rest = after;
                break;
            }
            _ if bytes == b"--workers" || bytes.starts_with(b"--workers=") => {
                (job.workers, rest) = (Some(workers(&word.to_string_lossy())?), after);
                if options.start == Location::Home {
                    options.start = Location::Best;
                }
            }
            _ if bytes == b"--summary" || bytes.starts_with(b"--summary=") => {
                (job.summary, rest) = (Some(summary(&word.to_string_lossy())?), after);
            }
            [b'-', b'-', ..] => rest = job.parse_long(word, after)?,
            [b'-', first, ..] if first.is_ascii_digit() => {
                options.start = Location::Node(node_name(&bytes[1..])?);
                rest = after;
            }
            // Standard input, and another file for commands that fail.
            [b'-', b',', ..] if instead.queue.is_some() => break,
            [b'-', _, ..] => rest = letters(&mut options, &mut instead, job, &bytes[1..], after)?,
            _ => break,
        }
    }
    if job.summary.is_some()
        && instead
            .encoding
            .take_if(|it| matches!(it, Encoding::Json))
            .is_some()
    {
        job.summary = Some(Format::Json);
    }
    let place = Options {
        start: options.start.clone(),
        force: options.force,
        needmem: options.needmem.filter(|_| job.queued.is_queued()),
        wrapped: options.wrapped,
        lock: options.lock,
        freezable: options.freezable,
        checkpoints: Checkpoints {
            limit: options.checkpoints.limit,
            interval: options.checkpoints.interval,
            ..Checkpoints::default()
        },
        ..before.clone()
    };
    if let Some(wanted) = instead.of_checkpoints((options == place).then_some(place), rest)? {
        return Ok(wanted);
    }
    if options.checkpoints.tree && !options.private.are_none() {
        return mistake(
            "-X cannot be used with --tree: checkpoints of a process tree cannot store private files",
        );
    }
    with_operands(options, &instead, rest)
}

/// Completes the options with a program or a commands file.
fn with_operands(
    mut options: Options,
    instead: &Instead,
    rest: &[OsString],
) -> Result<Wanted, Mistake> {
    options.program = rest.to_vec();
    match (instead.queue, rest) {
        (None, []) => mistake("missing program"),
        (None, _) => Ok(Wanted::Run(options)),
        (Some(_), [_]) if options.needmem > Some(MOST_MEMORY) => mistake(format!(
            "with -S, the memory size (-m) must not exceed {MOST_MEMORY} megabytes"
        )),
        (Some(most), [_]) => Ok(Wanted::Queue(most, options)),
        (Some(_), []) => mistake("missing commands file for -S"),
        (Some(_), [_, more, ..]) => mistake(format!(
            "unexpected argument \"{}\": -S takes one commands file",
            more.to_string_lossy()
        )),
    }
}

/// A node as the option `-{n}` or `-{a.b.c.d}` names it.
pub fn node_name(bytes: &[u8]) -> Result<String, Mistake> {
    let text = String::from_utf8_lossy(bytes).into_owned();
    if text
        .parse::<u32>()
        .is_ok_and(|number| (1..=65535).contains(&number))
        || text.parse::<std::net::Ipv4Addr>().is_ok()
    {
        return Ok(text);
    }
    mistake(format!(
        "invalid node -{text}: expected a node number (1 to 65535) or an IPv4 address"
    ))
}

/// An option of which the value follows in the same word, or is the next one; the words behind it.
pub fn valued<'a>(
    options: &mut Options,
    letter: u8,
    attached: &[u8],
    after: &'a [OsString],
) -> Result<&'a [OsString], Mistake> {
    let (value, after) = value(letter, attached, after)?;
    with_value(options, letter, &value)?;
    Ok(after)
}

/// One word of option letters; the words that follow it and its value.
fn letters<'a>(
    options: &mut Options,
    instead: &mut Instead,
    job: &mut JobOptions,
    word: &[u8],
    after: &'a [OsString],
) -> Result<&'a [OsString], Mistake> {
    for (index, letter) in word.iter().enumerate() {
        if let Some((rest, after)) = job.queued.parse(*letter, &word[index + 1..], after)? {
            return letters(options, instead, job, rest, after);
        }
        if b"EM".contains(letter) {
            return job
                .batch
                .parse_kind(*letter, &word[index + 1..])
                .map(|()| after);
        }
        if job.batch.parse_flag(*letter) {
            continue;
        }
        if b"jrmdSCNARIOX".contains(letter) {
            let (value, after) = value(*letter, &word[index + 1..], after)?;
            match letter {
                b'S' => instead.queue = Some(at_a_time(&value)?),
                b'j' => job.batch.parse_list(options, value)?,
                b'R' => instead.restart = Some(value.into()),
                b'I' => instead.inspect = Some(value.into()),
                b'O' => instead
                    .others
                    .extend(checkpoint::others(&value).map_err(Mistake)?),
                b'X' => options.private.add(&value).map_err(Mistake)?,
                b'C' | b'N' | b'A' => of_checkpoints(&mut options.checkpoints, *letter, value)?,
                _ => with_value(options, *letter, &value)?,
            }
            return Ok(after);
        }
        set_flag(options, *letter)?;
    }
    Ok(after)
}

/// The value of an option: what follows its letter in the same word, or the next word.
fn value<'a>(
    letter: u8,
    attached: &[u8],
    after: &'a [OsString],
) -> Result<(String, &'a [OsString]), Mistake> {
    let text = |bytes: &OsStr| bytes.to_string_lossy().into_owned();
    match (attached, after.split_first()) {
        ([], Some((next, after))) => Ok((text(next), after)),
        ([], None) => mistake(format!("option -{} needs a value", char::from(letter))),
        _ => Ok((text(OsStr::from_bytes(attached)), after)),
    }
}

/// Parses `--workers[=N]`.
fn workers(option: &str) -> Result<Workers, Mistake> {
    match option.split_once('=').map(|(_, count)| count.parse()) {
        None => Ok(Workers::OnePerCpu),
        Some(Ok(count)) => Ok(Workers::Exactly(count)),
        Some(Err(_)) => mistake(format!("{option}: expected a positive number")),
    }
}

/// Parses `--summary[=FORMAT]`.
fn summary(option: &str) -> Result<Format, Mistake> {
    match option.split_once('=') {
        None | Some((_, "text")) => Ok(Format::Text),
        Some((_, "json")) => Ok(Format::Json),
        Some(_) => mistake(format!("{option}: expected text or json")),
    }
}

/// How many commands of a queue run at a time.
fn at_a_time(value: &str) -> Result<usize, Mistake> {
    match value.parse() {
        Ok(most @ 1..=MOST) => Ok(most),
        _ => mistake(format!(
            "-S{value}: the number of parallel commands must be from 1 to {MOST}"
        )),
    }
}

fn of_checkpoints(how: &mut Checkpoints, letter: u8, value: String) -> Result<(), Mistake> {
    const MOST: u32 = 10_000_000;
    let number = || match value.parse() {
        Ok(number @ 0..=MOST) => Ok(number),
        _ => mistake(format!(
            "-{}{value}: expected a number from 0 to {MOST}",
            char::from(letter)
        )),
    };
    match letter {
        b'N' => how.limit = number()?,
        b'A' => how.interval = number()?,
        _ => how.file = Some(value),
    }
    Ok(())
}

fn with_value(options: &mut Options, letter: u8, value: &str) -> Result<(), Mistake> {
    match (letter, value.parse::<u32>()) {
        (b'r', _) => options.start = Location::Node(value.to_string()),
        (b'm', Ok(megabytes)) => options.needmem = Some(megabytes),
        (b'm', Err(_)) => {
            return mistake(format!("-m{value}: expected a number of megabytes"));
        }
        (_, Ok(decay @ 0..=10_000)) => options.decay = Some(decay),
        _ => {
            return mistake(format!(
                "-d {value}: the decay must be a number from 0 to 10000"
            ));
        }
    }
    Ok(())
}

pub fn set_flag(options: &mut Options, letter: u8) -> Result<(), Mistake> {
    match letter {
        b'h' => options.start = Location::Home,
        b'b' => options.start = Location::Best,
        b'F' => options.force = true,
        b'L' => options.lock = Some(true),
        b'l' => options.lock = Some(false),
        b'e' => options.unsupported = Some(1),
        b'w' => options.unsupported = Some(2),
        b'u' => options.unsupported = Some(0),
        b'p' => options.wrapped = true,
        b'z' => options.args_from_zero = true,
        b'c' => options.cpujob = Some(true),
        b'n' => options.cpujob = Some(false),
        b'G' => options.freezable = Some(true),
        b'g' => options.freezable = Some(false),
        // Old scripts have them: they were about the clock, which is always home's.
        b't' | b'T' => {}
        other => return mistake(format!("unknown option -{}", char::from(other))),
    }
    Ok(())
}
