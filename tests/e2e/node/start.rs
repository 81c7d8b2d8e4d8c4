//! Starting and ending, and what is said when it goes wrong.

use std::process::Stdio;

use mos::sys::unix::{self, SIGTERM};
use mos::wire::client::Client;

use crate::support::cluster::{Cluster, errors, mos, wait_until};
use crate::support::isolation::isolate;
use crate::support::process::status_field;
use crate::support::scripts;

#[test]
fn one_mosd_for_each_root() {
    isolate!();
    let mut cluster = Cluster::files(1);
    cluster.start_node(1);
    let second = cluster.tool(1, &["mosd"]);
    assert!(!second.status.success());
    assert!(
        errors(&second).contains("already running"),
        "{}",
        errors(&second)
    );
    assert!(errors(&second).contains(&cluster.pid(1).to_string()));
}

#[test]
fn the_socket_of_a_dead_mosd_is_named_and_replaced() {
    isolate!();
    let mut cluster = Cluster::files(1);
    let before = cluster.tool(1, &["mosctl", "status"]);
    assert!(
        errors(&before).contains("start it with \"mosd\""),
        "{}",
        errors(&before)
    );
    cluster.start_node(1);
    cluster.kill_node(1);
    let after = cluster.tool(1, &["mosctl", "status"]);
    assert_eq!(after.status.code(), Some(1));
    assert!(
        errors(&after).contains("stale socket"),
        "{}",
        errors(&after)
    );
    cluster.start_node(1);
    assert!(cluster.tool(1, &["mosctl", "status"]).status.success());
}

#[test]
fn in_the_background_it_tells_how_it_went() {
    isolate!();
    let cluster = Cluster::files(1);
    assert!(
        cluster
            .mosd(1)
            .stdout(Stdio::null())
            .status()
            .unwrap()
            .success()
    );
    assert!(cluster.tool(1, &["mosctl", "status"]).status.success());
    let pid = std::fs::read_to_string(cluster.paths(1).lock())
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    unix::kill(pid, SIGTERM).unwrap();
    wait_until("mosd ends", || Client::connect(&cluster.paths(1)).is_err());
    assert!(!cluster.paths(1).socket().exists());
    // A port that someone else has is named by the command that was typed.
    wait_until("the port is free", || {
        std::net::TcpListener::bind((cluster.address(1), cluster.port)).is_ok()
    });
    let _taken = std::net::TcpListener::bind((cluster.address(1), cluster.port)).unwrap();
    let failed = cluster.tool(1, &["mosd"]);
    assert_eq!(failed.status.code(), Some(1));
    assert!(
        errors(&failed).contains(&format!("cannot listen on TCP {}", cluster.address(1))),
        "{}",
        errors(&failed)
    );
}

#[test]
fn wrong_files_are_named() {
    isolate!();
    let cluster = Cluster::files(1);
    let says = |what: &str| {
        let output = cluster.tool(1, &["mosd", "-f"]);
        assert_eq!(output.status.code(), Some(1));
        assert!(errors(&output).contains(what), "{}", errors(&output));
    };
    std::fs::write(cluster.paths(1).ports(), "tcp 1\nudp many\n").unwrap();
    says("ports:2: the port \"many\"");
    std::fs::remove_file(cluster.paths(1).ports()).unwrap();
    std::fs::write(cluster.paths(1).map(), "127.0.0.1 nonsense\n").unwrap();
    says("mosix.map:1: the number of nodes \"nonsense\"");
    std::fs::remove_file(cluster.paths(1).map()).unwrap();
    says("mosix.map: is missing");
    let nowhere = mos(&["mosd", "--root", "/proc/nowhere"]).output().unwrap();
    assert!(
        errors(&nowhere).contains("/proc/nowhere/etc/mosix/mosix.map"),
        "{}",
        errors(&nowhere)
    );
}

#[test]
fn idle_it_takes_next_to_nothing() {
    isolate!();
    let cluster = Cluster::start(3);
    let field = |name| status_field(cluster.pid(1), name);
    // The rest of what is resident is the program itself, which all nodes of a machine share.
    assert!(field("RssAnon") < 512, "resident KiB: {}", field("RssAnon"));
    let before = field("voluntary_ctxt_switches");
    std::thread::sleep(std::time::Duration::from_secs(2));
    let switches = field("voluntary_ctxt_switches") - before;
    assert!(switches < 60, "woken up {switches} times in two seconds");
}

#[test]
fn it_takes_guests_if_it_is_started_with_sigchld_ignored() {
    let script = r#"
        needs flock
        file=$(mos at 2 printenv MOSIX_ROOT)/etc/mosix/var/mosd.pid
        kill $(cat $file); until_ok flock -n $file true
        mos at 2 env --ignore-signal=CHLD mosd -f &
        until_ok mosrun -L -2 true
        "#;
    scripts::playground(2, script);
}

#[test]
fn a_node_that_came_back_while_mosd_was_not_running_no_longer_counts_as_down() {
    let script = r#"
        needs flock
        cd $MOSIX_ROOT/etc/mosix/var; down=down-$(address 2)
        kill $(<mosd.pid); until_ok flock -n mosd.pid true
        : >$down
        mosd -f &
        until_ok test ! -e $down
        kill $!; wait $!
        "#;
    scripts::playground(2, script);
}
