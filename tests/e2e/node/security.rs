//! The secret, the `encryption` setting, and connections that never authenticate.
//! The `system` suite tests encryption itself, in a kernel that has it.

use std::io::{self, Read, Write};
use std::net::{SocketAddrV4, TcpStream};

use mos::node::read_report;
use mos::sys::{ktls, socket};
use mos::wire::auth::{Caller, Handshake};
use mos::wire::frame::write_frame;
use mos::wire::node::Opening;
use mos::wire::release::Release;

use crate::support::cluster::{Cluster, errors, wait_until};
use crate::support::isolation::isolate;
use crate::support::scripts::playground;

#[test]
fn the_secret_is_replaced_while_a_process_migrates() {
    playground(
        2,
        r#"
        cd $MOS_PLAYGROUND; umask 077
        mosrun -L -2 sleep 1000 & all=$!; until_ok at_node $all 2
        on() { (cd node-$1/etc/mosix && eval "$2") && mos at $1 mossetpe || fail "$*"; }
        step() { for node in 1 2; do on $node "$1"; move $all home; move $all 2; done; }
        cp node-1/etc/mosix/secret first
        step 'echo short >secret.new'
        grep -q weak node-1/etc/mosix/var/mosd.log && fail "a generated secret is not weak"
        step 'cp -p secret secret.old; mv secret.new secret'
        grep -q "secret is weak" node-1/etc/mosix/var/mosd.log || fail "no warning"
        step 'rm secret.old'
        move $all home
        on 1 "cp $PWD/first secret"
        refused $all 2 secret
        "#,
    );
}

#[test]
fn mosconf_generates_a_secret_and_requires_encryption_if_it_can() {
    let expected = if ktls::available() { "required" } else { "" };
    let script = r#"
        answer() { printf '%s\n' '' "$@" | MOSIX_ROOT=$PWD mosconf >said || fail "$(cat said)"; }
        answer 2 random
        grep -qx 'mos-key-[0-9a-f]\{64\}' etc/mosix/secret || fail "$(cat etc/mosix/secret)"
        [ "$(cat etc/mosix/encryption)" = "$expected" ] || fail "$(cat said)"
        answer 12 yes off 2 abc abc
        [ "$(cat etc/mosix/encryption)" = off ] && grep -q weak said || fail "$(cat said)"
        "#;
    playground(1, &format!("expected={expected}{script}"));
}

#[test]
fn required_never_falls_back() {
    isolate!();
    let cluster = Cluster::start(2);
    let set = |node, text: &str| {
        std::fs::write(cluster.paths(node).encryption(), text).unwrap();
        errors(&cluster.tool(node, &["mossetpe"]))
    };
    let is_encrypted = |from, to| {
        let stream = cluster.client(from).connect_node(cluster.address(to));
        let is_relayed = |it: &TcpStream| it.peer_addr().unwrap().ip() != cluster.address(to);
        stream
            .map(|it| ktls::is_active(&it) || is_relayed(&it))
            .map_err(|error| error.to_string())
    };
    assert!(set(1, "# on\nyes\n").contains("encryption:2: expected"));
    assert_eq!(set(1, "\u{feff}preferred # the default\r\n"), "");
    assert_eq!(is_encrypted(1, 2), Ok(ktls::available()));
    assert_eq!(set(2, "off"), "");
    assert_eq!(is_encrypted(1, 2), Ok(false));
    assert_eq!(set(1, "required"), "");
    assert!(
        is_encrypted(1, 2)
            .unwrap_err()
            .contains("this node requires encryption")
    );
    assert!(
        is_encrypted(2, 1)
            .unwrap_err()
            .contains("it requires encryption")
    );
    assert_eq!(set(2, "preferred"), "");
    assert_eq!(
        [is_encrypted(2, 1), is_encrypted(1, 2)],
        [Ok(true), Ok(true)]
    );
}

#[test]
fn a_connection_meant_for_another_node_is_closed() {
    isolate!();
    let cluster = Cluster::start(1);
    let address = |port| SocketAddrV4::new(cluster.address(1), port);
    for target in [1, 2] {
        let mut stream = socket::connect_from(address(0), address(cluster.port)).unwrap();
        stream.set_nonblocking(false).unwrap();
        let mut caller = Caller::new(0, Release::This);
        caller.target = cluster.address(target);
        let (handshake, hello) = Handshake::outgoing(&cluster.security(1), caller);
        stream.write_all(&hello).unwrap();
        assert_eq!(complete(handshake, &mut stream).is_ok(), target == 1);
    }
}

fn complete(mut handshake: Handshake, stream: &mut TcpStream) -> io::Result<()> {
    while !handshake.done() {
        let mut bytes = vec![0; handshake.wanted()];
        stream.read_exact(&mut bytes)?;
        handshake.advance(stream, &bytes)?;
    }
    Ok(())
}

/// The idle connections come from a member's address, and arrive in the middle of its handshakes.
#[test]
fn idle_connections_displace_no_member() {
    isolate!();
    const ROUNDS: usize = 3;
    const PER_ROUND: usize = 400;
    let cluster = Cluster::start(1);
    let security = cluster.security(1);
    let address = |port| SocketAddrV4::new(cluster.address(1), port);
    let fds = || {
        std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(1)))
            .unwrap()
            .count()
    };
    let before = fds();
    let mut idle = Vec::new();
    for _ in 0..ROUNDS {
        let mut member = socket::connect_from(address(0), address(cluster.port)).unwrap();
        member.set_nonblocking(false).unwrap();
        let (handshake, hello) = Handshake::outgoing(&security, Caller::new(0, Release::This));
        member.write_all(&hello).unwrap();
        member.peek(&mut [0]).unwrap();
        // The tests share one fd limit.
        idle.clear();
        idle.resize_with(PER_ROUND, || {
            socket::connect_from(address(0), address(cluster.port)).unwrap()
        });
        wait_until("mosd closes idle connections", || {
            idle.iter().any(socket::has_data)
        });
        assert!(fds() < before + 300);
        complete(handshake, &mut member).unwrap();
        write_frame(&mut member, &Opening::Ask).unwrap();
        assert!(read_report(&mut member).unwrap().cpus > 0);
    }
    wait_until("the rest time out", || idle.iter().all(socket::has_data));
}
