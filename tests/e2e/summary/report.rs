//! `mosrun --report`.

use crate::support::scripts::playground;

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/monitor");

#[test]
fn the_timeline_shows_what_each_host_did() {
    let script = r#"
        cd $MOSIX_ROOT
        mosrun --summary=json --report=out.json $(python) $data/phases.py out.json 2>errors
        [ $? = 3 ] || fail "$(cat errors)"
        python3 - <<'END' || fail "$(cat out.json)"
import json
it = json.load(open("out.json"))
summary, (home, second, third) = it["summary"], it["hosts"]
assert summary == json.loads(open("errors").readlines()[-1])
assert (it["state"], it["exit_status"], it["command"][-1]) == ("exited", 3, "out.json")
lengths = [it["interval_seconds"]] * (len(home["workers"]) - 1)
lengths.append(summary["elapsed_seconds"] - sum(lengths))
def seconds(host, what):
    return sum(a * b for a, b in zip(host[what], lengths))
for host, node in zip(it["hosts"], summary["nodes"]):
    error = seconds(host, "computing") - node["cpu_seconds"]
    assert host["node"] == node["node"] and abs(error) < 0.02 + 0.005 * sum(lengths)
assert seconds(second, "computing") > 0.3 and seconds(second, "waiting_for_home") > 1
assert seconds(third, "waiting_for_home") < seconds(third, "workers") / 2
assert [sum(host["migrations"]) for host in it["hosts"]] == [0, 1, 1]
assert [(loss["host"], loss["recovered"]) for loss in it["losses"]] == [(third["name"], False)]
assert sum(third["losses"]) == 1 and 30e6 < max(second["memory_bytes"]) < 60e6
assert 5e6 < sum(second["bytes_sent"]) < 6e6 and sum(third["bytes_sent"]) < 1e6
assert abs(sum(home["bytes_received"]) - summary["bytes_received"]) < 300
END
    "#;
    playground(3, &format!("data={DATA}{script}"));
}

#[test]
fn a_failed_job_has_a_report_and_its_command_stays_text() {
    playground(
        1,
        r#"
        cd $MOSIX_ROOT; mkdir elsewhere; echo old >out.html
        mosrun --report out.html sh -c 'cd elsewhere; kill -9 $$' '<b>&' 2>errors
        [ $? = 137 ] && [ ! -s errors ] || fail "$(cat errors)"
        grep -q 'killed by signal 9' out.html && grep -q "'&lt;b&gt;&amp;'" out.html || fail page
        mosrun --report long.json true $(seq 100000) && grep -q '\.\.\."]' long.json || fail long
        mosrun --report elsewhere/out.html rm -r elsewhere 2>&1 | grep -q 'cannot write' || fail late
        mosrun --report hidden.json perl -e 'syscall 157, 4, 0; exit 3' # PR_SET_DUMPABLE
        grep -q '"exit_status": *3' hidden.json || fail "undumpable: $(grep -o '"exit_status[^,]*' hidden.json)"
        "#,
    );
}

#[test]
fn a_file_that_cannot_be_written_is_refused() {
    playground(
        1,
        r#"
        cd $MOSIX_ROOT; mkdir directory.html; mkfifo pipe.json; ln -s /dev/null null.html
        for file in missing/out.html directory.html pipe.json null.html out.txt; do
            mosrun --report $file touch started 2>errors && fail $file
            [ -s errors ] && [ ! -e started ] || fail $file
        done
        mosrun mosrun --report out.html true 2>&1 | grep -q outermost || fail nested
        [ ! -e out.html ] || fail "a job that did not start has left a file"
        "#,
    );
}
