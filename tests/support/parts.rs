//! The processes of mos that belong to one cluster of a test.

use crate::support::cluster::Cluster;

/// Those of this name (`mos-host`, `mos-mover`, `mos-warden`), the guards whose warden lives, or the wardens whose guard does
/// (`guarded`).
pub fn find(cluster: &Cluster, name: &str) -> Vec<u32> {
    let wanted = match name {
        "guard" | "guarded" => "mos-warden",
        name => name,
    };
    let ours: Vec<u32> = std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|pid| is_ours(cluster, *pid, wanted))
        .collect();
    match name {
        "guard" => ours
            .iter()
            .copied()
            .filter(|pid| ours.iter().any(|other| parent(*other) == Some(*pid)))
            .collect(),
        "guarded" => ours
            .iter()
            .copied()
            .filter(|pid| ours.iter().any(|other| parent(*pid) == Some(*other)))
            .collect(),
        "mos-warden" => ours
            .iter()
            .copied()
            .filter(|pid| !ours.iter().any(|other| parent(*other) == Some(*pid)))
            .collect(),
        _ => ours,
    }
}

/// Those of them that a fault point has stopped.
pub fn stopped(cluster: &Cluster, name: &str) -> Vec<u32> {
    let state = |pid: &u32| mos::sys::procfs::stat(*pid as i32).map(|stat| stat.state);
    let mut found = find(cluster, name);
    found.retain(|pid| state(pid).is_ok_and(|state| state == b'T'));
    found
}

fn is_ours(cluster: &Cluster, pid: u32, name: &str) -> bool {
    let read = |file: &str| std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let root = cluster
        .root(1)
        .parent()
        .unwrap()
        .to_str()
        .unwrap()
        .to_owned();
    let command = read("cmdline");
    command.split(|byte| *byte == 0).next() == Some(name.as_bytes())
        && String::from_utf8_lossy(&read("environ")).contains(&format!("MOSIX_ROOT={root}/"))
}

fn parent(pid: u32) -> Option<u32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(')')
        .next()?
        .split_whitespace()
        .nth(1)?
        .parse()
        .ok()
}

pub fn kill(pid: u32) {
    // It may have ended by itself.
    let _ = mos::sys::unix::kill(pid as i32, mos::sys::unix::SIGKILL);
}

/// What a process and the parts of mos around it are doing, for the report of a test in which it does not go on.
pub fn doings(cluster: &Cluster, pid: u32) -> String {
    let names = ["mos-mover", "mos-host", "guarded"];
    let parts = names.map(|name| find(cluster, name).into_iter().map(move |pid| (name, pid)));
    let all = [("it", pid)].into_iter().chain(parts.into_iter().flatten());
    let mut text = String::new();
    for (name, pid) in all {
        let tasks = std::fs::read_dir(format!("/proc/{pid}/task"));
        for task in tasks.into_iter().flatten().flatten() {
            let read = |file| std::fs::read_to_string(task.path().join(file)).unwrap_or_default();
            let status = read("status");
            let wanted = ["State", "Pid", "PPid", "TracerPid", "SigBlk"];
            let facts = status.lines().filter_map(|line| line.split_once(":\t"));
            let facts: Vec<_> = facts.filter(|(key, _)| wanted.contains(key)).collect();
            let (waits, call) = (read("wchan"), read("syscall"));
            text += &format!("{name}: {facts:?} in {waits} by {}\n", call.trim());
        }
    }
    text
}
