//! `mosmon --web` and `--json`. The `system` suite tests the page in a browser.

use crate::support::fixtures::monitor::with_monitor;

#[test]
fn processes_migrations_and_jobs_are_reported() {
    with_monitor("python3 -m activity || fail activity");
}

#[test]
fn findings_and_unencrypted_nodes_are_reported() {
    with_monitor("python3 -m findings || fail findings");
}

#[test]
fn bad_requests_and_addresses_are_refused() {
    with_monitor(
        r#"
        python3 -m bad_requests || fail requests
        used=$(basename $MOS_DASHBOARD)
        mosmon --web $used 2>&1 | grep -q "cannot listen on $used" || fail "port in use"
        mosmon --web 99999 2>&1 | grep -q "expected a port" || fail "invalid port"
        "#,
    );
}

#[test]
fn commands_print_json() {
    with_monitor(
        r#"
        python=$(python)
        check() {
            $python -Sc "import json; it = json.load(open(0)); assert $2, it" < <($1 --json) ||
                fail "$1"
        }
        mosrun -q -h -C saved sleep 1000 </dev/null >/dev/null 2>&1 & pid=$!; all=$pid
        until_ok grep -qx sleep /proc/$pid/comm
        move $pid checkpoint; move $pid 2
        check "mosps -A" "it[0]['where'] == {'Away': '$(address 2)'}"
        check "mosq listall" "it[0]['pid'] == $pid and it[0]['waiting'] is None"
        check "mosq shares" "it[0]['running'] == 1"
        check mosmon "[node['number'] for node in it] == [1, 2, 3]"
        check "mosctl status 2" "it['number'] == 2 and it['status']['guests'] == 1"
        check "mosctl localstatus" "it['status']['remote'] == 1"
        check "mosctl programs" "it == []"
        check "mos check" "'Here' in [feature['state'] for feature in it]"
        check "mosrun -I saved.1" "it['pid'] == $pid"
        check "env MOSIX_ROOT=$PWD mosctl doctor" "any('mosd' in one['cure'] for one in it)"
        mosctl status --ron | grep -q "responding: true" || fail "status in RON"
        mosctl whois --json 2>&1 | grep -q "json requires" || fail "--json was ignored"
        "#,
    );
}

#[test]
fn all_tools_show_batch_jobs_modes_and_losses() {
    with_monitor("python3 -m events || fail events");
}
