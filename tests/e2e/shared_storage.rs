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

/// An open discards the cached contents of a file, but its cached status stays valid.
#[test]
fn a_new_mapping_or_program_has_the_contents_that_an_open_gives() {
    let script = r#"
        export NEW=$PWD/2
        for version in 1 2; do
            mkdir $version; head -c 1100000 /dev/zero | tr '\0' $version | tee $version/{shared,backdated} >$version/private
            echo "char pad[400000] = {1}; int main(void) { return $version; }" >main.c
            gcc -o $version/program main.c && gcc -shared -fPIC -o $version/library main.c || fail gcc
            cp $version/program $version/started
        done
        mv 1 data; chmod a-w data/private; touch -d @1000000000.5 data/*
        client() { exec bindfs -f --ctime-from-mtime -o attr_timeout=999,entry_timeout=999$ro data $1; }
        # On a writable mount, a read invalidates the cached access time, and with it the status.
        attach other; ro=,ro; attach shared; attach_home
        for name in shared backdated private library program started; do
            place="mosrun -L -2"; [ $name != started ] || place=
            seen=$(at_home $place $python ${job%/*}/replaced.py $name)
            [ "$seen" = "1 1 1 1 2" ] || wrong="$wrong $name: $seen;"
        done
        [ -z "$wrong" ] || fail "$wrong"
        "#;
    storage::run(&["bindfs"], script);
}
