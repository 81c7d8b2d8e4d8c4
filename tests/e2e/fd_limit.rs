//! Jobs that have many file descriptors, or reach their limit on them.

use crate::support::{compile, scripts, source};

#[test]
fn fork_does_not_hang_without_a_free_descriptor() {
    let script = r#"
        ulimit -n 256
        for how in open dup pipe socket receive burst threads; do
            timeout -s KILL 60 mosrun -L -2 "$program" $how || fail "$how: status $?"
        done
    "#;
    let program = compile::gcc("files/fd_limit.c", &["-pthread"]);
    scripts::playground(2, &format!("program='{}'{script}", program.display()));
}

#[test]
fn a_host_that_is_short_of_descriptors_lets_home_fork() {
    scripts::playground(2, include_str!("../data/files/host_fds.sh"));
}

#[test]
fn a_process_migrates_although_its_first_1024_fds_are_in_use() {
    let script = r#"
        ulimit -n 4096 || skip "a limit of 4096 open files"
        export FREEZE_DIR=$MOSIX_ROOT XDG_CACHE_HOME=$MOSIX_ROOT/cache
        for option in --no-survive --survive; do
            out=$(mosrun -L $option $(python) -u "$program") || fail "$option: status $?"
            [ "$(echo $out)" = "thread thread" ] || fail "$option: $out"
        done
    "#;
    let program = source("files/full_low_fds.py");
    scripts::playground(3, &format!("program='{}'\n{script}", program.display()));
}

#[test]
fn workers_raise_the_soft_limit_and_a_low_hard_limit_causes_a_warning() {
    let script = r#"
        export XDG_CACHE_HOME=$MOSIX_ROOT/cache
        ulimit -Sn 256; ulimit -Hn 512
        gives() { want=$1; shift; got=$("$@" sh -c 'ulimit -Sn' 2>&1); [[ $got = $want ]] || fail "$*: $got"; }
        gives 256 mosrun --workers=4
        gives 376 mosrun --workers=40
        gives 376 mosrun --workers=40 mosrun --workers
        gives 'mosrun: warning: *(ulimit -Hn)*use --workers=134,*512' mosrun --workers=135
        gives 512 mosrun --workers=134
    "#;
    scripts::playground(1, script);
}
