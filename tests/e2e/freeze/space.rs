//! Freezing where there is no space for an image.

use mos::wire::refusal::Refusal;

use super::*;

/// Nobody waits for what cannot be: an order that does not wait either is refused.
#[test]
fn without_a_directory_it_is_said_at_once() {
    isolate!();
    let mut cluster = Cluster::files(1);
    let none = cluster.root(1).join("no-such-directory");
    fs::write(cluster.paths(1).freeze(), format!("{}\n", none.display())).unwrap();
    cluster.start_node(1);
    let mut program = Program::start(&cluster, &["sleep", "100"]);
    let pid = program.child.id();
    wait_until("it is there", || frozen(&cluster, pid).is_some());
    let order = cluster.tool(1, &["mosmigrate", &pid.to_string(), "freeze"]);
    let said = cluster::errors(&order);
    assert!(
        order.status.code() == Some(1) && said.contains("no-such-directory"),
        "{said}"
    );
    let doctor = cluster.tool(1, &["mosctl", "doctor"]);
    let said = String::from_utf8(doctor.stdout).unwrap();
    assert!(said.contains("-> mkdir "), "{said}");
    program.child.kill().unwrap();
    program.end();
}

#[test]
fn without_space_it_runs_on() {
    isolate!();
    let cluster = Cluster::start(1);
    let mut program = Program::start(&cluster, &["dash", "-c", "ulimit -f 8; exec sleep 100"]);
    // The limit is the program's; its warden and movers have none.
    let pid = program.child.id();
    wait_until("it is there", || frozen(&cluster, pid).is_some());
    done(&cluster, pid, FREEZE);
    done(&cluster, pid, Target::Continue);
    program.child.kill().unwrap();
    program.end();

    let full = "echo 'ulimit'; ulimit -f 8; exec \"$0\" mosrun sleep 100";
    let mos = Path::new(env!("CARGO_BIN_EXE_mos"));
    let child = fresh("dash")
        .args(["-c", full])
        .arg(mos)
        .env("MOSIX_ROOT", cluster.root(1))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let out = cluster.root(1).join("none");
    fs::write(&out, "").unwrap();
    let mut program = Program { child, out };
    let pid = program.child.id();
    wait_until("it is there", || frozen(&cluster, pid).is_some());
    let why = Outcome::Stayed(Refusal::lasting("No space to freeze"));
    wait_until("it is tried", || {
        order(&cluster, pid as i32, FREEZE) == Some(why.clone())
    });
    // An order may come before the process has left its stubs, in which the last one was given up.
    for _ in 0..20 {
        assert_eq!(order(&cluster, pid as i32, FREEZE), Some(why.clone()));
    }
    assert_eq!(frozen(&cluster, pid), Some(Frozen::No));
    // Where the administrator wants it killed, it is.
    let kill = Target::Freeze {
        why: Frozen::Automatic,
        kill: Some(0),
    };
    order(&cluster, pid as i32, kill);
    assert_eq!(program.end().signal(), Some(unix::SIGKILL));
}
