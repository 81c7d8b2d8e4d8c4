//! `mosrun --summary`.

use crate::support::scripts::playground;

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
