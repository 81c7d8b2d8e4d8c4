//! Relayed links. The `stress` suite tests them with ssh, IPv6 and outages.

use std::time::Duration;

use mos::sys::spawn::fresh;

use crate::support::scripts::playground;
use crate::support::{MOS, Scratch, process, require, source};

#[test]
fn an_ordinary_user_without_kernel_tls_sends_no_plaintext() {
    let has_tun = std::fs::File::open("/dev/net/tun").is_ok();
    if !(require::namespaces() && require::tools(&["ip"]) && require::that(has_tun, "/dev/net/tun"))
    {
        return;
    }
    let scratch = Scratch::new("wire");
    let mut command = fresh("unshare");
    command
        .args([
            "--map-user=1000",
            "--map-group=1000",
            "--keep-caps",
            "--net",
            "--pid",
        ])
        .args(["--kill-child", "--mount-proc", "python3", "-B"])
        .arg(source("encryption/wire.py"))
        .args([MOS, "relayed"])
        .env("TMPDIR", scratch.path());
    let out = process::run(command, Duration::from_secs(300));
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&out.stderr)
    );
}

#[test]
fn a_link_outlives_mosd_and_its_loss_is_reported() {
    playground(3, include_str!("../../data/encryption/links.sh"));
}

#[test]
fn the_link_process_does_not_inherit_the_output_of_the_caller_of_mosd() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT/etc/mosix
        echo "$(address 2) accept" >links.new
        kill $(<var/mosd.pid); until_ok flock -n var/mosd.pid true
        mv links.new links; rm -f var/link.sock
        { mosd 2>&1 | cat; : >returned; } &
        trap 'kill $(<var/mosd.pid)' EXIT
        until_ok test -e returned
        [ -S var/link.sock ] || fail "no link process"
        "#,
    );
}
