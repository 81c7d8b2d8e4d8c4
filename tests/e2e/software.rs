//! Installed software is served from the job's manifest, and is never stale.

use std::process::Command;

use crate::support::fixtures::coherence;
use crate::support::isolation::isolated;
use crate::support::{MOS, Scratch, require, scripts};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/files/software.py");

/// Compares a scenario of `software.py` with its native run.
fn compare(scenario: &str) {
    compare_in(isolated(MOS), scenario, "");
}

/// In a playground that `command` starts. `between` runs between the two runs.
fn compare_in(command: Command, scenario: &str, between: &str) {
    let script = format!(
        r#"
        mkdir native remote
        (cd native; python3 '{PROGRAM}' {scenario} 0) >expected || fail natively
        {between}
        (cd remote; mosrun python3 '{PROGRAM}' {scenario} 2) >actual || fail remotely
        diff expected actual || fail "different results"
        "#
    );
    run(command, &script);
}

fn run(mut command: Command, script: &str) {
    let scratch = Scratch::new("software");
    let script = format!(
        r#"
        cd $MOSIX_ROOT; : >>$MOS_LOG_FILE
        case $(stat -fc %T .) in nfs|fuse*|v9fs) skip "a local temporary directory";; esac
        {script}"#
    );
    command
        .env("MOS_LOG", "info,mos::guest::fs::cache::software=trace")
        .env("MOS_LOG_FILE", scratch.path().join("log"));
    scripts::run_by(command, &["-n", "2", "--no-balance"], &script);
}

#[test]
fn random_changes_are_seen_as_natively() {
    coherence::compare_software_with_native(40, "2 2");
}

#[test]
fn a_package_looks_as_it_does_at_home() {
    compare("package");
}

#[test]
fn sources_that_python_checks_by_their_hash_arrive_in_bulk() {
    compare("imported");
}

#[test]
fn a_package_arrives_in_bulk_where_access_times_do_not_show_its_use() {
    compare_without_access_times("imported");
}

#[test]
fn unopened_files_of_a_project_stay_at_home() {
    compare("unopened");
}

#[test]
fn unopened_files_stay_at_home_without_access_times() {
    compare_without_access_times("unopened");
}

#[test]
fn a_module_brings_its_piece_whatever_the_access_times() {
    compare("selected");
}

#[test]
fn a_later_job_gets_the_same_pieces_at_once() {
    let script = r#"
        mkdir job; cd job
        for step in 1 37; do STEP=$step mosrun python3 $program ordered 2 >../out$step || fail "step $step"; done
        { read first; read packs; } <../out1
        { read later; read now; } <../out37
        [ "$now" = "$packs" ] || fail "the server had $packs, and now has $now"
        [ $first -ge 4 -a $later -le 2 ] || fail "$first misses, and then $later"
    "#;
    run(isolated(MOS), &format!("program='{PROGRAM}'{script}"));
}

#[test]
fn a_later_job_gets_the_installed_libraries_of_a_package_and_no_other_files() {
    let script = r#"
        mkdir job; cd job
        export FILES="lib/a.so lib/b.so lib/table project/d.so lib/own/c.so"
        for expected in "a.so b.so c.so d.so table" "c.so d.so table"; do
            misses=$(mosrun python3 $program dependencies 2)
            [ "$misses" = "$expected" ] || fail "$misses, not $expected"
        done
    "#;
    run(isolated(MOS), &format!("program='{PROGRAM}'{script}"));
}

#[test]
fn home_reads_only_the_changed_pieces_for_a_later_job() {
    let script = r#"
        case $(stat -fc %T .) in tmpfs|overlay*) skip "a temporary directory on a plain disk";; esac
        mkdir job; cd job
        has_ended() { [ "$(python3 $program watches 0)" = "0 0" ]; }
        job() { until_ok has_ended; set -- $(mosrun python3 $program remembered 2); result=$1 read=$2; }
        job; [ $result = True -a $read -ge 4 ] || fail "the first job: $result, $read MB"
        job; [ $result = True -a $read -le 1 ] || fail "a later job: $result, $read MB"
        file=lib/package/large/7.dat; touch -r $file ../times
        echo changed | dd of=$file conv=notrunc status=none; touch -r ../times $file
        job; [ $result = True -a $read -le 2 ] || fail "after a change: $result, $read MB"
    "#;
    run(isolated(MOS), &format!("program='{PROGRAM}'{script}"));
}

#[test]
fn the_metadata_of_all_distributions_arrives_in_bulk() {
    compare("metadata");
}

#[test]
fn the_time_zones_arrive_in_bulk() {
    let has_zones = std::path::Path::new("/usr/share/zoneinfo/Asia").exists();
    if require::that(has_zones, "tzdata") {
        compare("zones");
    }
}

#[test]
fn home_keeps_no_copy_of_installed_files() {
    compare("uncopied");
}

#[test]
fn jobs_share_their_watches_and_outlast_each_other() {
    let script = r#"
        mkdir job; mkfifo 3 4; cd job; python3 $program install 0
        watches() { python3 $program watches 0; }
        has_lines() { [ $(wc -l <../out$1) = $2 ]; }
        # reads JOB TEXT
        reads() {
            lines=$(wc -l <../out$1); echo >&$1; until_ok has_lines $1 $((lines + 1))
            [ "$(tail -1 ../out$1)" = "$2 True" ] || fail "job $1: $(cat ../out$1)"
        }
        : >../out3; : >../out4
        mosrun python3 $program follow 2 <../3 >../out3 & first=$!
        mosrun python3 $program follow 2 <../4 >../out4 & second=$!
        exec 3>../3 4>../4; reads 3 7; reads 4 7
        read services count < <(watches)
        [ $services = 1 -a $count -gt 200 -a $count -lt 400 ] || fail "$services services, $count watches"
        echo both >lib/package/7/7; reads 3 both; reads 4 both
        exec 3>&-; wait $first || fail "the first job"
        echo one >lib/package/7/7; reads 4 one
        exec 4>&-; wait $second || fail "the second job"
        has_ended() { [ "$(watches)" = "0 0" ]; }; until_ok has_ended
    "#;
    run(isolated(MOS), &format!("program='{PROGRAM}'{script}"));
}

#[test]
fn a_name_that_a_filesystem_may_hide_is_looked_up_at_home() {
    compare("unlisted");
}

#[test]
fn a_wrong_prediction_of_an_open_sends_no_contents() {
    compare("skipped");
}

fn compare_without_access_times(scenario: &str) {
    if !require::mount_namespace() {
        return;
    }
    for mount in [
        "mount --bind native remote && mount -o remount,bind,noatime remote",
        "mount -t tmpfs none top && mkdir top/{u,w} &&
         mount -t overlay -o lowerdir=native,upperdir=top/u,workdir=top/w none remote",
    ] {
        let mut command = isolated("unshare");
        command.args(["-m", MOS]);
        let between = format!(
            "find native -type f -exec touch -a -d 2020-01-01 {{}} +; mkdir top
            {mount} || skip mounts; trap 'umount -l remote top 2>/dev/null' EXIT"
        );
        compare_in(command, scenario, &between);
    }
}

#[test]
fn an_open_file_and_a_loaded_library_outlast_their_replacement() {
    compare("replaced");
}

#[test]
fn stores_through_a_mapping_are_seen() {
    compare("mapped");
}

#[test]
fn the_status_of_a_file_outlasts_readers_but_not_writers() {
    compare("examined");
}

#[test]
fn a_close_releases_a_record_lock() {
    compare("locked");
}

#[test]
fn a_manifest_in_use_is_renewed_ahead_and_shows_changes() {
    compare("renewed");
}

#[test]
fn the_hosts_of_a_node_share_their_renewals() {
    compare("renewed_together");
    compare("directory_of_sibling");
}

#[test]
fn a_process_outlives_the_service() {
    compare("killed");
}

#[test]
fn permissions_follow_the_credentials() {
    if require::root() {
        compare("credentials");
    }
}
