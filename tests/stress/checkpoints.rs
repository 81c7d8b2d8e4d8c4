//! Checkpoints of programs that change their mappings and check their own state all the time.

use crate::support::fixtures::checkpoints::script;
use crate::support::guests::Guest;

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

/// Programs that look at themselves all the time, and have no children.
const LOOK_AT_THEMSELVES: [(&str, &str); 4] = [
    ("memory", "static"),
    ("fpu", "pie"),
    ("futex", "pie"),
    ("signest", "static"),
];

#[test]
fn programs_find_themselves_as_they_were() {
    let programs = LOOK_AT_THEMSELVES
        .map(|(name, variant)| Guest::new(name, variant).program().display().to_string());
    script(&format!(
        r#"
        for program in {}; do
            mosrun -C own $program $MOSIX_ROOT/enough >out & p=$!
            until_ok known $p
            # Away and at home; it comes home for it.
            move $p 2; saved $p; saved $p; end $p
            mosrun -2 -R own.2 & p=$!
            # It is as any other: it moves, and can be saved again.
            until at_node $p 2; do kill -0 $p || fail "$program: $(cat out)"; sleep 0.05; done; move $p home
            saved $p; end $p; touch enough
            mosrun -R own.3 || fail "$program: status $?: $(cat out)"
            grep -q ^ok out || fail "$program: $(cat out)"
            rm -f enough own.*
        done
        "#,
        programs.join(" ")
    ));
}

/// The script may fork after the kind of checkpoint has been chosen.
#[test]
fn a_script_that_forks_at_any_moment_gets_its_results() {
    script(
        r#"
        [ $(id -u) = 0 ] || needs_namespaces
        mosrun -C s bash -c ': >ready; until [ -e go ]; do
            for ((i = 0; i < 10000; i++)); do :; done
            x=$(sleep 0.005; echo a; exit 7); [ $?$x = 7a ] || exit 1
        done' & p=$!
        until_ok test -e ready
        for _ in $(seq 40); do saved $p; done
        touch go; wait $p || fail "status $?"
        for n in $(seq 40); do mosrun -R s.$n || fail "s.$n: status $?"; done
        "#,
    );
}

/// Takes two minutes, because the shortest interval is one.
#[test]
fn a_failed_periodic_checkpoint_is_reported_and_the_next_is_taken() {
    script(
        r#"
        after_interval() { for _ in $(seq 60); do "$@" && return; sleep 1; done; until_ok "$@"; }
        no_failure_listed() { ! mosps | grep -q UNSAVED; }
        mosrun -A1 -C later/one sleep 600 2>one & one=$!
        mosrun -A1 -C later/tree --tree sleep 600 2>tree & tree=$!
        all="$one $tree"
        for job in one tree; do
            after_interval grep -q "process ${!job} was not checkpointed: .*later/$job.1" $job
            mosps | grep -q "later/$job.1" || fail "mosps omits the reason"
        done
        mkdir later
        for job in one tree; do
            after_interval test -e later/$job.1
            mosrun -I later/$job.1 >/dev/null || fail "$job.1 is damaged"
        done
        until_ok no_failure_listed
        "#,
    );
}

#[test]
fn ten_thousand_file_mappings_are_saved() {
    let source = crate::support::source("checkpoints/state.py");
    crate::support::scripts::playground(
        1,
        &format!(
            r#"
        needs python3; cd $MOSIX_ROOT
        mosrun -C c $(python) -S {source:?} many_mappings </dev/null & p=$!
        until_ok test -e ready; move $p chkexit; wait $p
        touch go; mosrun -R c.1 || fail restart
        "#
        ),
    );
}
