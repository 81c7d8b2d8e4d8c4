//! Several users of one node: what the owner of a process may do, others may not.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

use mos::sys::spawn::fresh;
use mos::wire::client::Client;
use mos::wire::control::{FromMosd, Frozen, Outcome, Place, ProcInfo, ToMosd};

use crate::support::cluster::{Cluster, errors};
use crate::support::isolation::isolate;
use crate::support::{Scratch, require};

/// Somebody who is neither root nor whoever runs the tests.
const OTHER: u32 = 65_533;

/// A tool run as the other user, from a copy of mos that all users can reach.
fn as_other(mos: &Path, cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = fresh(mos);
    command
        .args(args)
        .env("MOSIX_ROOT", cluster.root(1))
        .uid(OTHER)
        .gid(OTHER);
    command
}

fn info(pid: i32, uid: u32) -> ProcInfo {
    ProcInfo {
        pid,
        uid,
        place: Place::Home,
        from: None,
        origpid: None,
        frozen: Frozen::No,
        nmigs: 0,
        stays: None,
        locked: false,
        cpu_away_ns: 0,
        returns: None,
        expected: None,
        unsaved: None,
    }
}

fn warden(cluster: &Cluster) -> Client {
    let mut client = cluster.client(1);
    client
        .register(&ToMosd::Warden {
            tree: 1,
            log: false,
        })
        .unwrap();
    client
}

/// Runs a tool while the warden lists one process.
fn with_list(warden: &mut Client, mut tool: Command, process: ProcInfo) -> Output {
    let tool = std::thread::spawn(move || tool.output().unwrap());
    loop {
        match warden.recv().unwrap().0 {
            FromMosd::ListYours { id } => {
                warden
                    .send(&ToMosd::Mine {
                        id,
                        procs: vec![process.clone()],
                    })
                    .unwrap();
                if process.uid != OTHER {
                    break;
                }
            }
            FromMosd::Move { id, .. } => {
                warden
                    .send(&ToMosd::Moved {
                        id,
                        outcome: Outcome::Done,
                    })
                    .unwrap();
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    tool.join().unwrap()
}

#[test]
fn processes_are_moved_by_their_owner_and_root() {
    isolate!();
    if !require::root() {
        return;
    }
    let scratch = Scratch::new("users");
    let mos = scratch.copy_mos();
    let cluster = Cluster::start(1);
    let mut warden = warden(&cluster);
    let pid = std::process::id() as i32;
    let order = ["mosmigrate", "--wait", &pid.to_string(), "home"].map(str::to_string);
    let order: Vec<&str> = order.iter().map(String::as_str).collect();
    let tool = as_other(&mos, &cluster, &order);
    let refused = with_list(&mut warden, tool, info(pid, 0));
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        errors(&refused).contains("belongs to another user"),
        "{}",
        errors(&refused)
    );
    let own = with_list(
        &mut warden,
        as_other(&mos, &cluster, &order),
        info(pid, OTHER),
    );
    assert!(own.status.success(), "{}", errors(&own));
    let mut guest = info(pid, 0);
    guest.from = Some(cluster.address(1));
    let refused = with_list(&mut warden, as_other(&mos, &cluster, &order), guest);
    assert!(
        errors(&refused).contains("only root can migrate guests"),
        "{}",
        errors(&refused)
    );
}

#[test]
fn lists_are_for_everybody_but_not_the_secret() {
    isolate!();
    if !require::root() {
        return;
    }
    let scratch = Scratch::new("users");
    let mos = scratch.copy_mos();
    let cluster = Cluster::start(1);
    let mut warden = warden(&cluster);
    let pid = std::process::id() as i32;
    let tool = as_other(&mos, &cluster, &["mosps", "-A"]);
    let listed = with_list(&mut warden, tool, info(pid, 0));
    assert!(String::from_utf8_lossy(&listed.stdout).contains(&pid.to_string()));
    let second = as_other(&mos, &cluster, &["mosd", "-f"]).output().unwrap();
    assert!(
        errors(&second).contains("secret: cannot be read: Permission denied"),
        "{}",
        errors(&second)
    );
}

/// As a strict umask of the administrator's makes them.
#[test]
fn directories_that_are_closed_to_users_are_named() {
    isolate!();
    if !require::root() {
        return;
    }
    let scratch = Scratch::new("users");
    let mos = scratch.copy_mos();
    let cluster = Cluster::start(1);
    let mut tool = as_other(&mos, &cluster, &["mosps"]);
    let etc = cluster.paths(1).etc();
    std::fs::set_permissions(&etc, Permissions::from_mode(0o700)).unwrap();
    let error = String::from_utf8(tool.output().unwrap().stderr).unwrap();
    assert!(error.contains("chmod 755"), "{error}");
    let doctor = cluster.tool(1, &["mosctl", "doctor"]);
    let text = String::from_utf8(doctor.stdout).unwrap();
    assert!(text.contains("etc/mosix is not accessible"), "{text}");
}
