//! The file cache saves requests, is never stale, and has no side effects.

use crate::support::fixtures::coherence;
use crate::support::{compile, scripts};

fn run(script: &str) {
    let program = compile::gcc("files/prefetch.c", &[]);
    let setup = "cd $MOSIX_ROOT; echo text >a; echo text >b";
    let script = format!(
        "{setup}; cp '{}' p; {script} || fail status $?",
        program.display()
    );
    scripts::playground(2, &script);
}

#[test]
fn a_lock_on_a_file_that_earlier_runs_read_is_kept() {
    run("mosrun -L -2 sh -ec 'for how in read read read lock; do ./p $how $PWD/a $PWD/b; done'");
}

#[test]
fn a_lock_on_the_executable_is_kept_across_exec() {
    run("cp p q; mosrun -L -2 ./p exec $PWD/q");
}

#[test]
fn a_fifo_that_replaces_a_file_keeps_its_data_and_can_be_interrupted() {
    run("mosrun -L -2 ./p fifo $PWD/a $PWD/b");
}

#[test]
fn random_changes_are_seen_as_natively() {
    coherence::compare_with_native(100, "2 2");
}

/// Provides `reader`, and 4 MiB of `data`.
fn with_large_file(script: &str) -> String {
    let reader = compile::gcc("files/reader.c", &[]);
    format!(
        r#"
        cd $MOSIX_ROOT; cp '{}' reader; head -c 4M /dev/urandom >data; chmod a+rx . reader
        case $(stat -fc %T .) in ext2/ext3|xfs|btrfs) ;; *) skip "a temporary directory on ext4, XFS or Btrfs";; esac
        is_old() {{ [ $(($(date +%s%3N) - $(stat -c %.3Z data | tr -d .,))) -gt 200 ]; }}
        # Sets `sent`, in KiB.
        check() {{
            until_ok is_old
            read -r expected _ < <(echo | ./reader data)
            read -r sum sent < <(echo | "$@" mosrun -L -2 ./reader data)
            [ "$sum" = $expected ] || fail "wrong data"
        }}
        {script}"#,
        reader.display()
    )
}

#[test]
fn a_large_file_is_sent_once_until_it_changes() {
    let script = r#"
        check; check; [ $sent -lt 512 ] || fail "$sent KiB sent again"
        check env MOS_DISABLE=shared-reads; [ $sent -ge 4096 ] || fail "not disabled"
        coproc ./reader data store
        for store in 1 2; do echo >&${COPROC[1]}; read -ru ${COPROC[0]}; check; done
        echo end >&${COPROC[1]}; wait
        check; check; [ $sent -lt 512 ] || fail "$sent KiB sent after the writer has gone"
        "#;
    scripts::playground(2, &with_large_file(script));
}

#[test]
fn users_do_not_share_cached_data() {
    let script = r#"
        needs setpriv; chown 65534 data
        user="setpriv --reuid 65534 --regid 65534 --clear-groups"
        check; check $user; [ $sent -ge 4096 ] || fail "it read root's copy"
        check $user; [ $sent -lt 512 ] || fail "$sent KiB sent again"
        chmod 0 data; ! $user mosrun -L -2 cat data >/dev/null || fail "it read without permission"
        "#;
    scripts::as_root(2, &with_large_file(script));
}

#[test]
fn a_tree_is_read_with_about_one_request_for_each_file() {
    let scratch = crate::support::Scratch::new("requests");
    let log = scratch.path().join("log");
    let script = r#"
        cd $MOSIX_ROOT; mkdir -p tree/{1..4}; for file in tree/{1..4}/{1..100}; do echo $file >$file; done
        at_most() {
            : >$MOS_LOG_FILE; mosrun -L -2 "${@:2}" >actual; "${@:2}" | cmp - actual || fail "$*"
            count=$(grep -ac ' request ' $MOS_LOG_FILE)
            [ $count -gt 0 ] && [ $count -le $1 ] || fail "$count requests: $*"
        }
        at_most 1000 grep -r 77 tree
        at_most 400 du -b tree
        "#;
    let variables = [
        ("MOS_LOG", "mos::migrate::deputy=trace"),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
        ("LC_ALL", "C"),
    ];
    scripts::with_all(&variables, &["-n", "2", "--no-balance"], script);
}
