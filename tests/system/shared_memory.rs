//! CPython's multiprocessing tests and PostgreSQL, with random migration.

use crate::support::fixtures::shared_memory::Setup;

/// Runs the test classes that use shared memory between processes, with the fast path for queues.
fn cpython(suite: &str) {
    let setup = Setup {
        logs_requests: true,
        ..Setup::shaken(200)
    };
    setup.run(&format!(
        r#"
        /usr/bin/python3 -B -c 'import test._test_multiprocessing' || skip libpython3.X-testsuite
        TMPDIR=$PWD passes -b /usr/bin/python3 -B $data/cpython.py {suite}
        forwarded 10 /dev/shm/
        used_queues
        "#
    ));
}

#[test]
fn cpython_process_pool_executor() {
    cpython("futures");
}

#[test]
fn cpython_multiprocessing_with_fork() {
    cpython("fork");
}

#[test]
fn cpython_multiprocessing_with_forkserver() {
    cpython("forkserver");
}

#[test]
fn cpython_multiprocessing_with_spawn() {
    cpython("spawn");
}

#[test]
fn cpython_barrier_with_a_high_access_rate() {
    Setup::default().run(
        "/usr/bin/python3 -B -c 'import test._test_multiprocessing' || skip libpython3.X-testsuite
        MOS_DISABLE= TMPDIR=$PWD passes -L -2 /usr/bin/python3 -B -m unittest \\
            test.test_multiprocessing_fork.WithProcessesTestBarrier.test_thousand
        forwarded 5 /dev/shm/",
    );
}

#[test]
fn pgbench_balances_agree() {
    // PostgreSQL refuses to run as root.
    let setup = Setup {
        unprivileged: true,
        ..Setup::shaken(200)
    };
    setup.run(
        r#"
        for dir in /usr/lib/postgresql/*/bin; do PATH=$dir:$PATH; done
        needs initdb postgres pgbench
        export PGDATA=$PWD/db PGHOST=$PWD PGDATABASE=postgres LC_ALL=C
        initdb --no-sync --auth=peer >log 2>&1 || fail "initdb: $(cat log)"
        printf '%s\n' "listen_addresses = ''" "unix_socket_directories = '$PWD'" \
            "shared_buffers = 16MB" "fsync = off" "autovacuum = off" "restart_after_crash = off" >>db/postgresql.conf
        trap 'pg_ctl -s stop -m immediate >/dev/null 2>&1' EXIT
        start() { "$@" 2>>log & server=$!; until_ok pg_isready; }
        stop() { kill -INT $server; wait $server || fail "the server's status is $?: $(tail log)"; }

        start postgres; pgbench -iq || fail "pgbench -i"; stop
        start mosrun postgres
        before=$(forwarders)
        pgbench -n -c4 -t50 --rate=50 || fail "pgbench: $(tail log)"
        forwarded $((before + 4)); stop

        start postgres
        result=$(psql -XAtc 'select count(*),
            sum(delta) = (select sum(abalance) from pgbench_accounts),
            sum(delta) = (select sum(tbalance) from pgbench_tellers),
            sum(delta) = (select sum(bbalance) from pgbench_branches) from pgbench_history')
        [ "$result" = '200|t|t|t' ] || fail "transactions and balances: $result"
        pg_amcheck --install-missing --heapallindexed --table='pgbench_*' || fail pg_amcheck
        stop
        "#,
    );
}
