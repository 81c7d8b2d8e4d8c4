//! The node cache: processes that map the same large files.

use std::os::unix::process::CommandExt;

use mos::sys::spawn::fresh;

use crate::support::{Scratch, scripts};

/// Whichever two guests page the library on demand, the others must map a single copy.
#[test]
fn concurrent_misses_share_one_transfer() {
    let script = r#"
        needs flock; cd $MOS_PLAYGROUND
        echo 'const char data[24 << 20] = {1, [(24 << 20) - 1] = 7};' | gcc -shared -xc -o big.so -
        gcc -xc -o loader - -ldl <<'END' || fail gcc
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/file.h>
int main(void) {
    dprintf(1, "ready\n");
    flock(open("load", O_RDONLY), LOCK_SH);
    char *data = dlsym(dlopen("./big.so", RTLD_NOW), "data");
    dprintf(1, "%d\n", data[0] + data[(24 << 20) - 1]);
    return flock(open("exit", O_RDONLY), LOCK_SH);
}
END
        is_old() { [ $(($(date +%s) - $(stat -c %Z big.so))) -gt 3 ]; }
        all_say() { [ $(grep -cx $1 out) = 8 ]; }
        exec 8>load 9>exit; flock 8; flock 9
        for _ in $(seq 8); do mosrun -L -2 ./loader >>out 8>&- 9>&- & done
        until_ok all_say ready; until_ok is_old
        flock -u 8; until_ok all_say 8
        copies=$(mos at 2 mosps -V | awk 'NR > 1 { print "/proc/" $1 "/maps" }' |
            xargs perl -ane '/(\w+)-(\w+).*mos-file/ && hex($2) - hex($1) >= 24 << 20 and print "$F[4]\n"')
        flock -u 9; wait
        [ $(wc -l <<<"$copies") = 8 ] && [ $(sort -u <<<"$copies" | wc -l) -le 3 ] || fail $copies
    "#;
    scripts::playground(2, script);
}

/// `pool` starts four workers with 24 MB of program and 16 MB of mapped data. `spread NODE...`
/// migrates them at the same time, and `sent MIN MAX` checks the megabytes that their source sent.
const POOL: &str = r#"
    cd $MOS_PLAYGROUND
    gcc -xc -o pool - <<'END' || fail gcc
#include <fcntl.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>
__asm__(".section .rodata; text: .fill 24000000, 1, 7; .text");
extern const volatile char text[];
int main(void) {
    char *data = mmap(0, 16000000, PROT_READ, MAP_SHARED, open("array", O_RDONLY), 0);
    fork(), fork();
    dprintf(1, "%d\n", getpid());
    while (access("go", F_OK))
        usleep(50000);
    return dprintf(2, "%d\n", text[0] + text[23999999] + data[15999999]) < 0;
}
END
    yes | head -c 16000000 >array
    is_old() { [ $(($(date +%s) - $(stat -c %Z pool))) -gt 3 ]; }
    four() { [ $(grep -c "$1" $2) = 4 ]; }
    pool() { rm -f go pids sums; mosrun ./pool >>pids 2>>sums & until_ok four . pids; until_ok is_old; }
    spread() { printf '%s\n' $* | paste pids - | xargs -n2 -P4 mosmigrate --wait >report 2>&1; }
    sent() {
        mb=$(grep -o '[0-9.]* MB' report | awk '{ sum += $1 } END { print int(sum) }')
        four MB report && [ $mb -ge $1 -a $mb -le $2 ] || fail "not $1 to $2 MB: $(cat report)"
    }
    end() { touch go; until_ok four '^24$' sums; }
    var() { mos at $1 sh -c 'echo $MOSIX_ROOT/etc/mosix/var'; }
    stop() { kill $(cat $(var $1)/mosd.pid); until_ok flock -n $(var $1)/mosd.pid true; }
"#;

const NO_LOCAL_FILES: (&str, &str) = ("MOS_NO_LOCAL_FILES", "1");

/// A playground whose hosts cannot page files in on demand.
fn unprivileged(variables: &[(&str, &str)], options: &[&str], script: &str) {
    let scratch = Scratch::new("libraries");
    let mut command = fresh(scratch.copy_mos());
    if mos::sys::unix::euid() == 0 {
        command.uid(4711).gid(4711).current_dir("/");
    }
    command.envs(variables.iter().copied());
    scripts::run_by(command, &[&["--no-balance"], options].concat(), script);
}

fn pool(variables: &[(&str, &str)], nodes: &str, script: &str) {
    unprivileged(variables, &["-n", nodes], &format!("{POOL}{script}"));
}

#[test]
fn concurrent_migrations_send_each_file_once() {
    let script = "pool; spread 2 2 2 2; sent 38 45; spread 3 3 3 3; sent 38 45; spread 2 2 2 2; sent 0 2; end";
    pool(&[NO_LOCAL_FILES], "3", script);
}

#[test]
fn nodes_fetch_from_each_other() {
    pool(
        &[NO_LOCAL_FILES],
        "5",
        "pool; spread 2 3 4 5; sent 38 45; end",
    );
}

#[test]
fn inherited_memory_leaves_home_once() {
    let script = r#"
        cd $MOS_PLAYGROUND; four() { [ $(grep -c $1 $2) = 4 ]; }
        mosrun /usr/bin/python3 -c 'import os, time, zlib
data = os.urandom(30 << 20); crc = zlib.crc32(data)
os.fork(), os.fork(), os.write(1, b"%d\n" % os.getpid())
while not os.path.exists("go"): time.sleep(0.05)
os.write(2, b"%r\n" % (zlib.crc32(data) == crc))' >>pids 2>>results &
        until_ok four . pids
        seq 2 5 | paste pids - | xargs -n2 -P4 mosmigrate --wait >report || fail "$(cat report)"
        touch go; until_ok four True results
        grep -o '[0-9.]* MB' report | awk '{ sum += $1 } END { exit sum < 30 || sum > 58 }' || fail "$(cat report)""#;
    unprivileged(&[("MOS_SLOW_LINK", "1")], &["-n", "5"], script);
}

#[test]
fn home_replaces_a_peer_that_is_down() {
    let script = "pool; spread 2 2 2 2; end; stop 2; pool; spread 3 3 3 3; sent 38 45; end";
    pool(&[NO_LOCAL_FILES], "3", script);
}

const NEEDS_DISK: &str = r#"case $(stat -fc %T .) in tmpfs | nfs) skip "a local disk";; esac"#;

#[test]
fn identical_local_files_are_not_sent() {
    pool(
        &[],
        "2",
        &format!("{NEEDS_DISK}; pool; spread 2 2 2 2; sent 0 2; end"),
    );
}

#[test]
fn only_intact_programs_outlast_a_restart() {
    let script = r#"
        large() { find $(var 2)/cache -name '*-*' -size +10M; }
        is_saved() { cmp -n 24000000 pool "$(large)"; }
        visit() { pool; spread 2 2 2 2; sent $1 $2; end; until_ok is_saved; }
        restart() { stop 2; mos at 2 mosd --no-balance; until_ok mosrun -2 true; }
        visit 38 45; [ $(stat -c %a $(var 2)/cache) = 700 ] || fail "others can read it"
        restart; visit 15 18
        printf x | dd of=$(large) bs=1M seek=9 conv=notrunc
        restart; visit 38 45; stop 2"#;
    pool(&[NO_LOCAL_FILES], "2", &format!("{NEEDS_DISK}{script}"));
}

#[test]
fn a_failed_transfer_leaves_the_workers_at_home() {
    for fault in [
        "libraries.send",
        "libraries.send:die",
        "libraries.receive",
        "libraries.receive:die",
    ] {
        pool(
            &[("MOS_FAULT", fault)],
            "2",
            "pool; spread 2 2 2 2 && fail migrated; end",
        );
    }
}

/// On tmpfs, a store through a mapping need not change the file's times.
#[test]
fn remote_workers_share_the_current_version_of_an_array() {
    let script = r#"
        cd $MOS_PLAYGROUND; array=$(mktemp /dev/shm/mos-array.XXXXXX); trap "rm $array" EXIT
        yes | head -c 7M >$array
        three() { [ $(grep -cx $1 out) = 3 ]; }
        for value in 1 2; do
            /usr/bin/python3 -c "import mmap, os
data = mmap.mmap(os.open('$array', os.O_RDWR), 0); data[-2]; data[-1] = $value"
            for _ in 1 2 3; do
                mosrun -L -2 /usr/bin/python3 -c "import mmap, os, signal
data = mmap.mmap(os.open('$array', 0), 0, prot=mmap.PROT_READ)
os.write(1, b'%d\n' % data[-1]), signal.pause()" >>out &
            done
            until_ok three $value
            copies=$(mos at 2 mosps -V | awk 'NR > 1 { print "/proc/" $1 "/maps" }' |
                xargs perl -ane '/(\w+)-(\w+).*mos-file/ && hex($2) - hex($1) == 7 << 20 and print "$F[4]\n"')
            kill $(jobs -p); wait
            [ $(wc -l <<<"$copies") = 3 ] && [ $(sort -u <<<"$copies" | wc -l) = 1 ] || fail $copies
        done"#;
    unprivileged(&[], &["-n", "2"], script);
}

#[test]
fn a_mapped_dataset_must_fit_in_the_target() {
    let script = r#"
        cd $MOS_PLAYGROUND; yes | head -c 150M >full; truncate -s 150M sparse
        maps() {
            rm -rf $1.ready; mosrun $3 /usr/bin/python3 -c 'import mmap, os, signal, sys
data = mmap.mmap(os.open(sys.argv[1], 0), 0, int(sys.argv[2]), mmap.PROT_READ)
os.mkdir(sys.argv[1] + ".ready"), signal.pause()' $1 $2 &
            all="$all $!"; until_ok test -d $1.ready
        }
        shared=1 private=2
        maps full $shared; refused $! 2 "its mapped files need 15"
        maps sparse $shared; move $! 2
        maps full $private "-L -2"; at_node $! here || fail "it has not returned""#;
    unprivileged(&[], &["-n", "2", "--memory", "8000,100"], script);
}
