//! Programs that load one large library at the same time.

use crate::support::scripts;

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
