//! Batch jobs: real programs compared with native runs, large bursts and long stops.

use crate::support::scripts;

#[test]
fn programs_with_shared_memory_and_much_io_match_native_runs() {
    scripts::playground(
        2,
        r#"
        needs sqlite3 xz
        cat >job <<'END'
set -e; cd $(mktemp -d -p .)
python3 -c '
import multiprocessing
mp = multiprocessing.get_context("fork")
total = mp.Value("i")
def add(n):
    with total.get_lock(): total.value += n
with mp.Pool(3) as pool: pool.map(add, range(1000))
print(total.value)'
sqlite3 db 'pragma journal_mode=wal; create table t(n); insert into t values (1), (2); select sum(n) from t'
grep -r mmap /usr/include/linux
tar -C /usr/include -c linux | xz -0 -T2 | xz -d
END
        bash job >native || fail native
        for kind in -E -M; do
            mosrun $kind -2 bash -c '[[ $MOSIX_ROOT = *-2 ]] && . ./job' | cmp - native || fail $kind
        done
        "#,
    );
}

#[test]
fn every_job_of_a_large_burst_runs_once() {
    scripts::playground(
        3,
        r#"
        seq -f 'echo %g ${MOSIX_ROOT##*-}' 600 >list
        mosbatch -S300 list >out || fail status
        cut -d' ' -f1 out | sort -n | cmp - <(seq 600) || fail output
        [ $(cut -d' ' -f2 out | sort -u | wc -l) = 3 ] || fail nodes
        "#,
    );
}

#[test]
fn a_caller_may_stay_stopped_beyond_the_network_timeout() {
    scripts::with(
        ("MOS_NETWORK_TIMEOUT", "9"),
        &["-n", "2"],
        r#"
        mkfifo gate
        mosbatch -2 sh -c 'cat gate; head -c 20000000 /dev/zero' >out & caller=$!
        kill -STOP $caller 3>gate
        sleep 20; kill -CONT $caller
        wait $caller && [ $(wc -c <out) = 20000000 ] || fail "output was lost"
        "#,
    );
}
