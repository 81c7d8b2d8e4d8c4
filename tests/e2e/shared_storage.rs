//! Servers read shared storage through their own mounts, and results stay those of a run at home.

use crate::support::fixtures::storage;

/// bindfs stands for a network filesystem. The hosts' client shows `served`, which `prepare` makes
/// from `data`. With `--ctime-from-mtime`, a copy has the same status as its original.
fn run(prepare: &str, checks: &str) {
    let script = format!(
        r#"
        mkdir data; (cd data; $python $job install 0; find . -exec touch -hd @1000000000.5 {{}} +
            $python -m compileall -qf site-packages; find . -exec touch -hd @1000000000.5 {{}} +)
        {prepare}
        client() {{ exec bindfs -f --ctime-from-mtime -o attr_timeout=0,entry_timeout=0 $source $1; }}
        source=data; attach other; attach_home
        source=served; attach shared; server=$daemon
        calibrate
        {checks}
        "#
    );
    storage::run(&["bindfs"], &script);
}

#[test]
fn data_and_software_are_read_directly() {
    run("ln -s data served", "check_direct_reads");
}

#[test]
fn writes_of_the_job_are_seen_at_once() {
    run("ln -s data served", "check_writes");
}

#[test]
fn software_that_another_machine_changes_is_seen() {
    run("ln -s data served", "check_upgrades");
}

#[test]
fn a_mapped_file_that_another_machine_changes_is_given_up_at_once() {
    let checks = "at_home mosrun $python $job remapped 2 || fail remapped";
    run("ln -s data served", checks);
}

#[test]
fn a_hung_mount_at_home_does_not_block_local_software() {
    let checks = "at_home mosrun $python $job blocked 2 >/dev/null || fail blocked";
    run("ln -s data served", checks);
}

#[test]
fn another_file_with_the_same_path_and_status_is_not_used() {
    let prepare = r#"
        cp -a data served
        for file in served/{large,columns,mapped,small/*/*,site-packages/big/{native.so,*/m*.pyc}}; do
            printf 12345678 | dd of=$file bs=1 seek=$(($(stat -c %s $file) / 2)) conv=notrunc 2>/dev/null
            touch -d @1000000000.5 $file
        done"#;
    let checks = r#"
        for scenario in large columns; do
            compare $scenario; [ $direct -gt 1000 ] || fail "$scenario: the copy was not tried"
        done
        for scenario in small mapped software; do
            compare $scenario; [ $direct = 0 ] || fail "$scenario: the copy was used"
        done"#;
    run(prepare, checks);
}

#[test]
fn a_hung_mount_is_bypassed() {
    run("ln -s data served", "check_stopped large software");
}
