//! Remote processes that reach their hard limit on file descriptors.

use crate::support::{compile, scripts};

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
