//! Limits of resources (`setrlimit`).

use std::fs;
use std::io;

use super::errno::check;

pub const RLIMIT_AS: u32 = libc::RLIMIT_AS;
pub const RLIMIT_CPU: u32 = libc::RLIMIT_CPU;
pub const RLIMIT_DATA: u32 = libc::RLIMIT_DATA;
pub const RLIMIT_STACK: u32 = libc::RLIMIT_STACK;
pub const RLIMIT_CORE: u32 = libc::RLIMIT_CORE;
pub const RLIMIT_FSIZE: u32 = libc::RLIMIT_FSIZE;
pub const RLIMIT_NOFILE: u32 = libc::RLIMIT_NOFILE;
pub const RLIMIT_NPROC: u32 = libc::RLIMIT_NPROC;
pub const RLIMIT_MEMLOCK: u32 = libc::RLIMIT_MEMLOCK;

/// Soft and hard limit of this process.
pub fn own(resource: u32) -> io::Result<(u64, u64)> {
    let mut old = libc::rlimit64 {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: `old` is live and writable; no new limit is given.
    check(i64::from(unsafe {
        libc::prlimit64(0, resource, std::ptr::null(), &raw mut old)
    }))?;
    Ok((old.rlim_cur, old.rlim_max))
}

/// The number of fds that this process may have open.
pub(crate) fn max_fds() -> usize {
    own(RLIMIT_NOFILE).map_or(0, |(soft, _)| soft as usize)
}

/// The number of fds that this process has open.
pub(crate) fn open_fds() -> io::Result<usize> {
    const DIRECTORY: &str = "/proc/thread-self/fd";
    // The size is 0 before Linux 6.2.
    Ok(match fs::metadata(DIRECTORY)?.len() {
        0 => fs::read_dir(DIRECTORY)?.count(),
        count => count as usize,
    })
}

/// Sets soft and hard limit of this process.
pub fn set_own(resource: u32, (soft, hard): (u64, u64)) -> io::Result<()> {
    let new = libc::rlimit64 {
        rlim_cur: soft,
        rlim_max: hard,
    };
    // SAFETY: `new` is live.
    check(i64::from(unsafe {
        libc::prlimit64(0, resource, &raw const new, std::ptr::null_mut())
    }))
    .map(drop)
}

/// Soft and hard limit of another process. `prlimit` tells root of a container nothing about one that has become another user
/// (it asks for `CAP_SYS_RESOURCE`); the file is open to all.
pub fn of(pid: i32, resource: u32) -> io::Result<(u64, u64)> {
    let text = super::procfs::text(pid, "limits")?;
    let silent = || {
        io::Error::other(format!(
            "/proc/{pid}/limits has no entry for limit {resource}"
        ))
    };
    parse(&text, resource).ok_or_else(silent)
}

/// All of a process, each with the number of its resource.
///
/// # Errors
///
/// When the kernel does not tell them.
pub fn all(pid: i32) -> io::Result<Vec<(u32, (u64, u64))>> {
    /// Where the kernel begins to write the values.
    const VALUES: usize = 26;
    let text = super::procfs::text(pid, "limits")?;
    // Below the heading they stand in the order of their numbers.
    let lines = (0..).zip(text.lines().skip(1));
    let limit = |(resource, line): (u32, &str)| Some((resource, values(line.get(VALUES..)?)?));
    Ok(lines.filter_map(limit).collect())
}

/// Gives this process the limits of another one, as far as it may.
///
/// # Errors
///
/// When the kernel does not tell them.
pub fn take_over(pid: i32) -> io::Result<()> {
    for (resource, (soft, hard)) in all(pid)? {
        if set_own(resource, (soft, hard)).is_err()
            && let Ok((_, most)) = own(resource)
        {
            // One that is higher than its own hard one it may not have.
            set_own(resource, (soft.min(most), hard.min(most)))?;
        }
    }
    Ok(())
}

fn parse(text: &str, resource: u32) -> Option<(u64, u64)> {
    let name = match resource {
        // In seconds.
        RLIMIT_CPU => "Max cpu time",
        RLIMIT_AS => "Max address space",
        RLIMIT_FSIZE => "Max file size",
        RLIMIT_DATA => "Max data size",
        RLIMIT_STACK => "Max stack size",
        RLIMIT_CORE => "Max core file size",
        RLIMIT_NOFILE => "Max open files",
        RLIMIT_NPROC => "Max processes",
        RLIMIT_MEMLOCK => "Max locked memory",
        libc::RLIMIT_LOCKS => "Max file locks",
        _ => return None,
    };
    values(text.lines().find_map(|line| line.strip_prefix(name))?)
}

/// Soft and hard limit, as they begin a text.
fn values(text: &str) -> Option<(u64, u64)> {
    let mut values = text.split_ascii_whitespace().map(|word| match word {
        "unlimited" => Some(libc::RLIM64_INFINITY),
        number => number.parse().ok(),
    });
    Some((values.next()??, values.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sources_tell_the_same() {
        for resource in [
            RLIMIT_CPU,
            RLIMIT_AS,
            RLIMIT_DATA,
            RLIMIT_STACK,
            RLIMIT_CORE,
            RLIMIT_NOFILE,
            RLIMIT_NPROC,
            RLIMIT_MEMLOCK,
        ] {
            let told = of(std::process::id() as i32, resource).unwrap();
            assert_eq!(told, own(resource).unwrap(), "limit {resource}");
        }
    }
}
