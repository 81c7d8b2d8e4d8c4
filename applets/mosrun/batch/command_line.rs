//! The program and argument vector that a batch job executes.

use std::ffi::OsString;

use crate::home::launch::Options;

pub fn native(options: &Options) -> (OsString, Vec<OsString>) {
    let words = &options.program;
    let skip = usize::from(options.args_from_zero && words.len() > 1);
    (
        words.first().cloned().unwrap_or_default(),
        words[skip..].to_vec(),
    )
}

/// The target's own mosrun, with all options except those that chose the target.
pub fn migratable(options: &Options) -> (OsString, Vec<OsString>) {
    let switch = |value: Option<bool>, on, off| value.map(|value| if value { on } else { off });
    let checkpoints = &options.checkpoints;
    let flags = [
        switch(options.lock, "-L", "-l"),
        switch(options.cpujob, "-c", "-n"),
        switch(options.freezable, "-G", "-g"),
        switch(options.portable, "--portable", "--no-portable"),
        switch(options.intercept, "--intercept", "--no-intercept"),
        options
            .unsupported
            .map(|mode| ["-u", "-e", "-w"][usize::from(mode)]),
        options.args_from_zero.then_some("-z"),
        options.survives.then_some("--survive"),
        checkpoints.tree.then_some("--tree"),
    ];
    let numbers = [
        ("-m", options.needmem),
        ("-d", options.decay),
        ("-N", Some(checkpoints.limit)),
        ("-A", Some(checkpoints.interval)),
    ];
    let mut args: Vec<OsString> = vec!["mosrun".into(), "-h".into()];
    args.extend(flags.into_iter().flatten().map(OsString::from));
    args.extend(
        numbers
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}{}", value?).into())),
    );
    args.extend(
        checkpoints
            .file
            .iter()
            .flat_map(|file| ["-C".into(), file.into()]),
    );
    args.extend(
        options
            .private
            .names()
            .iter()
            .flat_map(|name| ["-X".into(), name.into()]),
    );
    args.push("--".into());
    args.extend_from_slice(&options.program);
    ("/proc/self/exe".into(), args)
}
