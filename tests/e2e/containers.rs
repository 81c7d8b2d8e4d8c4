//! Nodes and jobs in cgroups, and under a container's seccomp filter.

mod memory;

use crate::support::{compile, scripts};

/// Runs a script in a playground whose cgroup v2 is an ordinary directory, which is the current one.
fn in_mock_cgroup(script: &str) {
    let hold = compile::gcc("containers/hold.c", &[]);
    let outer = r#"
        needs_namespaces
        grep -q '^0::' /proc/self/cgroup || skip "cgroup v2"
        export -f inner fail until_ok move
        [ $UID = 0 ] || user=-Uc\ --keep-caps
        unshare $user -m bash -c 'mount -t tmpfs none /sys/fs/cgroup && cd /sys/fs/cgroup &&
            exec setpriv --inh-caps -all --ambient-caps -all \
                mos playground -n 2 --no-balance -- bash -c inner' || fail "status $?"
    "#;
    let hold = hold.display();
    scripts::playground(
        1,
        &format!("export hold='{hold}'; inner() {{ {script} }}{outer}"),
    );
}

#[test]
fn a_node_advertises_what_its_cgroup_allows() {
    in_mock_cgroup(
        r#"
        reports() { mosctl status 2 | grep -q "$1"; }
        # The playground starts mosd with --cpus, which overrides the cgroup.
        lock=$MOS_PLAYGROUND/node-2/etc/mosix/var/mosd.pid
        kill $(cat $lock); flock $lock true
        mos at 2 mosd -f --no-balance &>/dev/null &
        echo '50000 100000' >cpu.max
        echo $((512 << 20)) >memory.max
        echo $((500 << 20)) >memory.current
        echo active_file $((100 << 20)) >memory.stat
        until_ok reports '^Speed: *5000 units, 1 processor$'
        until_ok reports '^Memory: *112 MB .* 512 MB'
        kill $!
        "#,
    );
}

#[test]
fn a_process_does_not_return_to_be_throttled() {
    in_mock_cgroup(
        r#"
        mosrun -L -2 "$hold" 16 >ready &
        until_ok test -s ready
        echo $((8 << 20)) >memory.high
        echo 0 >memory.swap.max
        mosmigrate --wait $! home 2>&1 | grep -q 'not enough memory' || fail "the limit is ignored"
        echo max >memory.high
        move $! home
        kill $!
        "#,
    );
}

#[test]
fn active_page_cache_does_not_prevent_a_return() {
    in_mock_cgroup(
        r#"
        mosrun -L -2 "$hold" 16 >ready &
        until_ok test -s ready
        echo $((4096 << 20)) | tee memory.max >memory.current
        echo 0 >memory.swap.max
        mosmigrate --wait $! home 2>&1 | grep -q 'not enough memory' || fail "the limit is ignored"
        echo active_file $((4000 << 20)) >memory.stat
        move $! home
        kill $!
        "#,
    );
}

#[test]
fn freezing_a_cgroup_stops_its_remote_processes() {
    scripts::as_root(2, include_str!("../data/containers/freezer.sh"));
}

fn with_deny(script: &str) {
    let deny = compile::gcc("containers/deny.c", &[]);
    scripts::playground(1, &format!("deny='{}'{script}", deny.display()));
}

#[test]
fn denied_syscalls_are_named() {
    with_deny(
        r#"
        for profile in docker kill; do
            out=$("$deny" $profile mos check) && fail "$profile: the check passes"
            for row in '!! syscalls.* no pidfd_getfd ' '-  user namespaces' '-  dirty page'; do
                grep -q "^$row" <<<"$out" || fail "$profile: $out"
            done
        done
        out=$("$deny" docker mos playground -n 2 --no-balance -- \
            sh -c 'mosrun -L -2 echo ran || mosrun -F -2 echo at home' 2>&1)
        [[ $out = *'does not permit pidfd_getfd'*'at home' ]] || fail "$out"
        "#,
    );
}

#[test]
fn processes_migrate_in_a_container_with_cap_sys_ptrace() {
    with_deny(
        r#"
        "$deny" ptrace mos check >/dev/null || fail "the check fails"
        export -f at_node move fail
        "$deny" ptrace mos playground -n 2 --no-balance -- mosrun -L -2 bash -c \
            '[ $(echo a | tr a b) = b ] && at_node $$ 2 && move $$ home && move $$ 2' || fail $?
        "#,
    );
}

/// The same number may stand for a job on one side, and for an unrelated process on the other.
#[test]
fn no_pid_passes_between_mosd_and_a_client_outside_its_namespace() {
    let script = r#"
        unshare -pf --mount-proc true || skip root
        cd $MOSIX_ROOT; lock=etc/mosix/var/mosd.pid
        kill $(cat $lock); flock $lock true
        unshare -pf --mount-proc --kill-child sh -c 'mosd -f --no-balance; :' &>/dev/null & container=$!
        trap 'kill -9 $container' EXIT
        until_ok mosctl localstatus
        inside() { nsenter -t $(pgrep -P $container) -p -m "$@"; }
        mosrun sh -c ': >ready; exec sleep 1000' & pid=$!; all=$pid
        until_ok test -e ready
        for command in mosps moskillall "mosmigrate $pid 2" "mosrun -q true"; do
            timeout 60 $command 2>said && fail "$command has succeeded"
            grep -q "outside the PID namespace" said || fail "$command: $(cat said)"
        done
        inside mosps >listed || fail "mosps fails inside"
        ! grep "^ *$pid " listed || fail "the job is listed with a pid of another namespace"
    "#;
    scripts::playground(2, script);
}
