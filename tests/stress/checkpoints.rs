//! Checkpoints of a program that changes its mappings all the time.

use crate::support::fixtures::checkpoints::script;

/// Its areas come, go, move and are divided while they are written.
#[test]
fn a_program_that_maps_is_saved_as_it_was_at_one_moment() {
    script(
        r#"
        cat >maps.c <<'END'
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
enum { PAGE = 4096, PAGES = 6000, OWN = MAP_PRIVATE | MAP_ANONYMOUS };
static char values[PAGES];
int main() {
    char *all = mmap(0, PAGES * PAGE, PROT_READ | PROT_WRITE, OWN, -1, 0);
    memset(all, 1, PAGES * PAGE), memset(values, 1, PAGES);
    for (fclose(fopen("ready", "w")); access("stop", F_OK); usleep(200)) {
        int pages = 1 + rand() % 60, first = rand() % (PAGES - pages), size = pages * PAGE, value = rand() % 3 ? 1 + rand() % 100 : 0;
        char *part = all + first * PAGE, *other;
        switch (rand() % 5) {
        case 0: mprotect(part, size, PROT_READ); continue;
        case 1: mprotect(part, size, PROT_READ | PROT_WRITE); madvise(part, size, MADV_DONTNEED); break;
        case 2: mmap(part, size, PROT_READ | PROT_WRITE, OWN | MAP_FIXED, -1, 0); break;
        case 3: other = sbrk(size); memset(other, 7, size); sbrk(-size); continue;
        case 4:
            other = mmap(0, size, PROT_READ | PROT_WRITE, OWN, -1, 0);
            memset(other, value, size);
            if (mremap(other, size, size, MREMAP_MAYMOVE | MREMAP_FIXED, part) != part) return 4;
        }
        if (value && *part != value) memset(part, value, size);
        memset(values + first, value, pages);
    }
    for (long at = 0; at < PAGES * PAGE; at++)
        if (all[at] != values[at / PAGE]) return 3;
}
END
        gcc -O2 -o maps maps.c || fail gcc
        for tree in "" --tree; do
            rm -f stop ready c.*; mosrun $tree -C c ./maps & p=$!; until_ok test -e ready
            for round in 1 2 3 4; do saved $p; done
            touch stop; wait $p || fail "$tree: status $?"
            for number in 1 2 3 4; do mosrun -R c.$number || fail "$tree $number: status $?"; done
        done
        "#,
    );
}
