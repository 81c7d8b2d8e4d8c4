//! Programs that load one large library at the same time.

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

/// Four workers with a library that exceeds what a migration brings along where files can be paged.
const POOL: &str = r#"
    cd $MOS_PLAYGROUND
    gcc -xc -o pool - <<'END' || fail gcc
#include <stdio.h>
#include <unistd.h>
__asm__(".section .rodata; data: .fill 80000000, 1, 7; .text");
extern const volatile char data[];
int main(void) {
    fork(), fork();
    dprintf(1, "%d\n", getpid());
    while (access("go", F_OK))
        usleep(50000);
    return dprintf(2, "%d\n", data[0] + data[79999999]) < 0;
}
END
    is_old() { [ $(($(date +%s) - $(stat -c %Z pool))) -gt 3 ]; }
    four() { [ $(grep -c "$1" $2) = 4 ]; }
    mosrun ./pool >>pids 2>>sums &
    until_ok four . pids; until_ok is_old
    xargs -a pids -P4 -I{} mosmigrate --wait {} 2 >report 2>&1; status=$?
    touch go; until_ok four '^14$' sums
"#;

/// A playground whose hosts cannot page files in on demand.
fn unprivileged(fault: &str, options: &[&str], script: &str) {
    let scratch = Scratch::new("libraries");
    let mut command = fresh(scratch.copy_mos());
    if mos::sys::unix::euid() == 0 {
        command.uid(4711).gid(4711).current_dir("/");
    }
    command.envs((!fault.is_empty()).then_some(("MOS_FAULT", fault)));
    scripts::run_by(
        command,
        &[&["-n", "2", "--no-balance"], options].concat(),
        script,
    );
}

#[test]
fn concurrent_migrations_send_a_library_once() {
    let check = r#"
        sent=$(grep -o '[0-9.]* MB' report | awk '{ sum += $1 } END { print int(sum) }')
        [ $status = 0 -a $sent -ge 76 -a $sent -lt 90 ] || fail "$(cat report)""#;
    unprivileged("", &[], &format!("{POOL}{check}"));
}

#[test]
fn a_failed_transfer_leaves_the_workers_at_home() {
    for fault in [
        "libraries.send",
        "libraries.send:die",
        "libraries.receive",
        "libraries.receive:die",
    ] {
        unprivileged(
            fault,
            &[],
            &format!("{POOL} [ $status != 0 ] || fail migrated"),
        );
    }
}

#[test]
fn a_mapped_dataset_must_fit_in_the_target() {
    let script = r#"
        cd $MOS_PLAYGROUND; yes | head -c 150M >full; truncate -s 150M sparse
        maps() {
            mosrun /usr/bin/python3 -c 'import mmap, os, signal, sys
data = mmap.mmap(os.open(sys.argv[1], 0), 0, prot=mmap.PROT_READ)
os.mkdir(sys.argv[1] + ".ready"), signal.pause()' $1 &
            all="$all $!"; until_ok test -d $1.ready
        }
        maps full; refused $! 2 "its mapped files need 15"
        maps sparse; move $! 2"#;
    unprivileged("", &["--memory", "8000,100"], script);
}
