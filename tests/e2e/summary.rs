//! `mosrun --summary`.

mod live;
mod report;
mod terminal;

use crate::support::bed::TWO_MACHINES;
use crate::support::scripts::playground;
use crate::support::source;

#[test]
fn the_summary_precedes_the_end_of_the_job() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT
        ends() {
            want=$1; shift
            mosrun --summary "$@" 2>err; got=$?; read -r first <err
            [[ $got = $want && $first = *elapsed:* ]] || fail "$*: status $got, $first"
        }
        ends 3 sh -c 'exec 2>&-; exit 3'
        ends 4 -2 sh -c 'exit 4'
        ends 143 sh -c 'kill $$'
        ends 137 sh -c 'kill -9 $$'
        echo false >commands; ends 1 -S1 commands
        mosrun mosrun --summary true 2>&1 | grep -q outermost || fail nested
        mosrun --summary sh -c 'kill -STOP $$; exit 5' 2>err & job=$!
        until_ok grep -q 'State:.T' /proc/$job/status
        kill -CONT $job; wait $job
        [ $? = 5 ] || fail "stop and continue"
        "#,
    );
}

#[test]
fn a_command_that_fails_at_once_gets_no_advice() {
    let script = r#"
        cd $MOSIX_ROOT
        for command in ./misspelled "exit 1" 'kill -SEGV $$' "sleep 1.1; exit 1"; do
            mosrun --summary --report out.html sh -c "$command" 2>err && fail "$command"
            # A busy machine may have been too slow.
            awk '/elapsed:/ { exit $3 >= 5 }' err || continue
            grep -q elapsed: err && ! grep -q 'obstacle\|remedy' err || fail "$(cat err)"
            ! grep -q 'id="obstacle"' out.html || fail "the page of $command"
        done
        mosrun --summary=json ./misspelled 2>&1 | grep -q '"obstacle":null' || fail JSON
        mosrun --summary true 2>&1 | grep -q remedy: || fail "a short job"
        mosrun --report out.json sh -c 'until grep running out.json; do sleep 0.1; done' >first
        grep -q running first && ! grep -q short-job first || fail "a young job: $(cat first)"
    "#;
    playground(2, script);
}

#[test]
fn time_and_bytes_are_counted_where_they_were_used() {
    let script = r#"
        mosrun --summary=json ./tour 2>&1 >out | python3 -c '
import json
it = json.loads(input())
assert [node["node"] for node in it["nodes"]] == ["1", "2", "3"] and it["migrations"] == 2, it
assert all(0.15 < node["cpu_seconds"] < 0.35 for node in it["nodes"][1:]), it
assert 8e6 < it["bytes_sent"] < 16e6 and 4e6 < it["bytes_received"] < 4.5e6, it
' || fail figures
    "#;
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/workers/tour.c");
    playground(3, &format!("cd $MOSIX_ROOT; gcc -o tour {source}{script}"));
}

#[test]
fn a_child_that_has_not_been_waited_for_counts_once() {
    let script = r#"
        cd $MOSIX_ROOT
        cat >job.py <<'END'
import os, time
if not (child := os.fork()):
    while time.process_time() < 0.5:
        pass
    os._exit(0)
os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
# The warden looks at the children of a process whenever that has run.
for _ in range(60):
    time.sleep(0.05)
os.wait()
print(sum(os.times()[:4]))
END
        used=$(mosrun --summary $(python) job.py 2>err) || fail "$(cat err)"
        shown=$(awk '/CPU time:/ { print $4 }' err)
        awk "BEGIN { exit !($shown > 0.5 && $shown < $used + 0.3) }" || fail "$used s: $(cat err)"
    "#;
    playground(1, script);
}

#[test]
fn installed_software_counts_as_traffic() {
    let script = r#"
        cd $MOSIX_ROOT; mkdir -p site-packages/big
        python3 -c '
import os
for n in range(100):
    print(f"x = {os.urandom(50000)}", file=open(f"site-packages/big/m{n}.py", "w"))
    print(f"from . import m{n}", file=open("site-packages/big/__init__.py", "a"))'
        export PYTHONPATH=$PWD/site-packages; unset PYTHONDONTWRITEBYTECODE
        sent() {
            mosrun --summary=json -L -2 $(python) -c "$1" 2>&1 |
                python3 -c 'import json; print(json.loads(input())["bytes_sent"])'
        }
        python3 -c 'import big'; python3 -c 'import big'
        sent 'import json' >/dev/null; small=$(sent 'import json') large=$(sent 'import big')
        [ $((large - small)) -gt 4500000 ] || fail "$small bytes, and $large with 5 MB of modules"
    "#;
    playground(2, script);
}

#[test]
fn the_traffic_agrees_with_the_interface() {
    TWO_MACHINES.expect("traffic", &["sent agrees", "received agrees"]);
}

#[test]
fn the_time_of_the_warden_is_shown() {
    let script = r#"
        cd $MOSIX_ROOT
        cat >job.py <<'END'
import os
def ticks():
    """Of the tracer of this process, with the children that it has waited for."""
    tracer = int(open("/proc/self/status").read().split("TracerPid:")[1].split()[0])
    return tracer and sum(map(int, open(f"/proc/{tracer}/stat").read().rsplit(")")[-1].split()[11:15]))
while (used := ticks()) < 30:
    for _ in range(100):
        assert os.open("/proc/self/whereami", os.O_CREAT) == 0
print(used)
END
        ticks=$(mosrun --summary $(python) job.py 2>err) || fail "$(cat err)"
        awk -v ticks=$ticks '/overhead:/ { exit !(100 * $3 >= ticks && 100 * $3 < ticks + 20) }' err &&
            grep -q overhead: err || fail "$ticks ticks: $(cat err)"
    "#;
    playground(1, script);
}

#[test]
fn peak_memory_includes_other_nodes() {
    let script = r#"
        for node in 0 2; do
            found=$(mosrun ./peaks $node)
            [ "$found" = done ] || fail "with the parent on node $node: $found"
        done
    "#;
    let source = source("workers/peaks.c");
    let build = format!("cd $MOSIX_ROOT; gcc -o peaks {}", source.display());
    playground(3, &(build + script));
}

/// Runs the command that the manual gives.
#[test]
fn py_spy_shows_the_current_stack_after_a_return() {
    let script = r#"
        needs py-spy; cd $MOSIX_ROOT
        cat >job.py <<'END'
import ctypes, os, time
ctypes.CDLL(None).prctl(0x59616D61, ctypes.c_long(-1))  # PR_SET_PTRACER_ANY
def phase(name):
    open(name, "w").close()
    while os.path.exists(name):
        time.sleep(0.05)
def prepare(): phase("preparing")
def solve(): phase("solving")
prepare(); solve()
END
        mosrun $(python) job.py & pid=$! all=$!
        until_ok test -e preparing; move $pid 2; rm preparing; until_ok test -e solving
        at_node $pid 2 || fail "it is not remote"
        command=$(grep '^MOSIX_ROOT=.*py-spy dump' $manual)
        (unset MOSIX_ROOT; eval "$command") >stack; grep -q 'solve (' stack || fail "$(cat stack)"
    "#;
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/monitoring.md");
    playground(2, &format!("manual={manual}{script}"));
}
