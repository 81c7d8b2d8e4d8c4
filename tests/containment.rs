//! Two machines in namespaces: a cut cable, full disks, no memory, a refusing target; and a guest that attacks the machine it is on.
//!
//! Needs namespaces of network, mounts and processes: root, or a kernel that gives them to ordinary users.

#[path = "support/guests.rs"]
#[allow(dead_code, reason = "each test uses a part of the support")]
mod guests;

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use mos::sys::spawn::fresh;

use guests::Scratch;

const MOS: &str = env!("CARGO_BIN_EXE_mos");

fn source(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests")
        .join(name)
}

/// What the scenario prints on the first of two machines.
fn run(scenario: &str, program: &str, limit: u64) -> String {
    run_in("two_machines", scenario, program, limit)
}

/// What the scenario prints on the first machine of the bed.
fn run_in(bed: &str, scenario: &str, program: &str, limit: u64) -> String {
    let scratch = Scratch::new(scenario);
    let dir = scratch.path();
    let places = ["guests", "mail"].map(|dir| source(&format!("{dir}/{program}.c")));
    let built = fresh("gcc")
        .args(["-O1", "-w", "-static", "-o"])
        .arg(dir.join(program))
        .arg("-I")
        .arg(source("../conf"))
        .args(places.iter().filter(|file| file.exists()))
        .status()
        .unwrap();
    assert!(built.success());
    std::fs::create_dir(dir.join("bin")).unwrap();
    let installed = fresh(MOS)
        .arg("--install")
        .arg(dir.join("bin"))
        .output()
        .unwrap();
    assert!(installed.status.success(), "{installed:?}");
    let mut command = fresh("unshare");
    if mos::sys::unix::euid() != 0 {
        command.args(["--user", "--map-current-user", "--keep-caps"]);
    }
    command
        .args([
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "sh",
        ])
        .arg(source(&format!("beds/{bed}.sh")))
        .arg(dir)
        .arg(source(&format!("beds/{scenario}.sh")))
        .env_remove("MOS_PLAYGROUND");
    let Output {
        status,
        stdout,
        stderr,
    } = guests::run(command, Duration::from_secs(limit));
    let (out, err) = (
        String::from_utf8_lossy(&stdout),
        String::from_utf8_lossy(&stderr),
    );
    assert!(
        status.success(),
        "{scenario}: {status} (are namespaces allowed here?)\n{out}\n{err}"
    );
    out.to_string()
}

fn lines_without_moves(text: &str) -> Vec<&str> {
    text.lines()
        .filter(|line| !line.contains(" has moved: ") && !line.is_empty())
        .collect()
}

#[test]
fn a_cut_cable_ends_what_is_away_and_keeps_what_is_on_its_way() {
    let text = run("cut", "counter", 300);
    assert_eq!(
        lines_without_moves(&text),
        [
            "big runs on",
            "away 137: ",
            "mosrun: Lost communication with 10.87.0.2",
            "idle 137: ",
            "mosrun: Lost communication with 10.87.0.2",
            "big 7: ",
        ]
    );
}

/// All nodes answer, and nothing moves: that must not look like a healthy cluster.
#[test]
fn a_fire_wall_is_named() {
    let text = run("firewall", "counter", 300);
    assert_eq!(
        lines_without_moves(&text),
        [
            "Cluster:   2 of 2 nodes respond",
            "10.87.0.2        cut",
            "no connection to any other node",
            "a fire-wall blocks TCP port 20253",
            "-> let TCP and UDP port 253 (or those in /etc/mosix/ports) through",
            "No fault found: all 2 nodes respond, can be reached, and agree",
        ]
    );
}

/// A home to which nobody can connect: its processes would never hear of it again.
#[test]
fn no_process_leaves_a_home_that_cannot_be_reached() {
    let text = run("inward", "counter", 300);
    assert_eq!(
        lines_without_moves(&text),
        [
            "mosrun: 127",
            "the home cannot be reached from there",
            "10.87.0.2        cut",
            "no other node can connect",
        ]
    );
}

#[test]
fn nodes_with_addresses_in_two_networks_are_one_cluster() {
    let text = run_in("two_networks", "aliases", "counter", 300);
    assert_eq!(
        lines_without_moves(&text),
        [
            "node 3 = 10.9.0.21",
            "the counter of a1: 3 4 2 4 here",
            "by orders of those who have it: 4 2 here",
            "the counter of b1: 1 2 4 1 here",
            "a1 7: ",
            "b1 7: ",
        ]
    );
}

#[test]
fn a_cable_that_is_cut_in_any_phase_of_a_live_move_leaves_one_copy_or_a_message() {
    let text = run("phases", "counter", 300);
    let out = ["watch", "round", "meta", "pages", "switch"];
    let mut wanted = out.map(|point| format!("source.{point} 7: ")).to_vec();
    for point in ["source.push", "target.round", "target.meta"] {
        wanted.push(format!("{point} 137: "));
        wanted.push("mosrun: Lost communication with 10.87.0.2".to_owned());
    }
    // All of it is at home by then.
    wanted.push("target.take 7: ".to_owned());
    assert_eq!(lines_without_moves(&text), wanted);
}

#[test]
fn messages_outlive_a_cut_cable_and_daemons() {
    let text = run("letters", "order", 300);
    let wanted = ["it goes on", "status 0: all have come"];
    assert_eq!(lines_without_moves(&text), wanted);
}

#[test]
fn a_shortcut_outlives_a_cut_cable_and_daemons() {
    let text = run_in("two_networks", "pipes", "counter", 300);
    assert_eq!(text, "all has arrived\n");
}

#[test]
fn a_shortcut_between_two_homes_needs_no_cable_between_them() {
    let text = run_in("two_networks", "connections", "counter", 300);
    assert_eq!(text, "all has arrived\n");
}

#[test]
fn what_is_scarce_stops_no_program() {
    let text = run("scarce", "counter", 300);
    assert_eq!(
        lines_without_moves(&text),
        [
            "dd 1: No space left on device",
            "dd wrote what there was room for",
            "refused",
            "big 7: ",
            "other 7: ",
        ]
    );
}

/// Canaries on machine 2, none of which may be reached; what mos-host is and needs there. An attack on what mos has in the attacker itself
/// costs that one process its life, and nobody else anything.
#[test]
fn a_hostile_guest_reaches_nothing() {
    let text = run("hostile", "hostile", 300);
    assert_eq!(
        lines_without_moves(&text),
        [
            "contained",
            "files: 0",
            "sockets: 0",
            "processes: 0",
            "other ABIs: 0",
            "kernel: 0",
            "segments: 0",
            "exhaustion: 0",
            "the host's code: 0",
            "jumps: 0",
            "trapped: -9",
            "its stub written to: 0",
            "its stub unmapped: 0",
            "its stub says that it is away: 0",
            "its stub entered: 0",
            "nonsense: 0",
            "done",
            "status 0",
            "mosrun: Lost communication with 10.87.0.2",
            "canaries alive",
            "nobody left"
        ]
    );
}
