//! Shell scripts that start on another node as a whole, as their commands are too short to gain by starts of their own.

use crate::support::scripts;

/// Its commands say where they run. They compute for as long as they are told, and that is too short for a start of their own, or is not.
#[test]
fn a_script_of_short_commands_goes_as_a_whole() {
    scripts::placing(
        &["-n", "2", "--cpus", "0/0"],
        r#"
        cd $MOSIX_ROOT
        cat >step.c <<'END'
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
int main(int count, char **words) {
    for (volatile int spins; clock() < atol(words[1]) * 1000;) for (spins = 0; spins < 200000;) spins++;
    printf("%d\n", open("/proc/self/whereami", O_RDONLY));
}
END
        gcc -static -o step step.c || fail gcc
        printf '#!/usr/bin/env sh\nfor i in $(seq 20); do ./step $1; done >where.$2\n' >steps; chmod +x steps
        starts() { mosrun -b sh -c "sh steps $2 1; true"; mosctl programs --ron steps | tr -d ' \n' | grep -q "/steps\",[^)]*starts:$1"; }
        # All commands of each have run at one place, and some of them at the other node.
        spread() {
            mosrun -b sh -c "for n in 1 2 3 4 5 6; do $1 15 \$n & done; wait"
            [ "$(cat where.? | wc -l)" = 120 ] || echo "$1" >lost
            for file in where.?; do sort -u $file; done >places
            [ $(wc -l <places) = 6 ] && grep -q 0 places && grep -q 2 places
        }
        until_ok starts Whole 15
        [ "$(sort -u where.1)" = 0 ] || fail "it has left an idle home: $(cat where.1)"
        mosctl programs steps | grep -q "/steps (commands)$" || fail "$(mosctl programs)"
        until_ok spread "env PATH=/none:/nor/this:/or/that:$PATH sh steps"; until_ok spread ./steps
        [ ! -e lost ] || fail "commands are lost: $(cat lost)"
        until_ok starts Short 70
        "#,
    );
}
