//! Batch jobs (`mosbatch`, `mosrun -E` and `-M`) and node lists (`-j`).

use crate::support::scripts;

/// `$NODE` is a command that prints the node of a batch job. `lines N FILE` tests a file's length.
const HELPERS: &str = r#"
exec </dev/null
NODE='echo ${MOSIX_ROOT##*-}'
WHERE='print syscall(2, $path = "/proc/self/whereami", 0)'
prints() { out=$("${@:2}"); [ "$out" = "$1" ] || fail "${*:2}: $out"; }
fails() { out=$("${@:3}" 2>&1); [[ $? = $1 && $out = *"$2"* ]] || fail "${*:3}: $out"; }
lines() { [ $(wc -l <$2) = $1 ]; }
ended() { ! ps -o stat= -p $1 | grep -qv Z; }
etc() { echo $MOS_PLAYGROUND/node-$1/etc/mosix; }
configure() { printf "$2" >$(etc $1)/batch.conf; mos at $1 mossetpe || fail mossetpe; }
restart() { kill -9 $(cat $(etc $1)/var/mosd.pid); until_ok mos at $1 "${@:2}" mosd --no-balance; }
prints 2 mosbatch -2 sh -c "$NODE"
"#;

fn playground(nodes: u32, script: &str) {
    scripts::playground(nodes, &format!("{HELPERS}{script}"));
}

#[test]
fn a_job_inherits_its_callers_context_and_returns_its_status() {
    playground(
        2,
        r#"
        odd=$'\xff a\n\xfe'; mkdir "$odd"
        show='printf "%s|" "$1" "$2" "$X"; pwd; umask; ulimit -n; nice; grep SigIgn /proc/self/status; ls /proc/self/fd'
        context() (cd "$odd"; umask 027; ulimit -n 99; X=$odd nice nohup "$@" sh -c "$show" sh "$odd" "")
        prints "$(context)" context mosbatch -2
        prints /tmp mosbatch -2 -E/tmp pwd
        prints /tmp mosrun -e -t -E/tmp pwd
        prints name mosbatch -2 -z sh name -c 'echo $0'
        fails 7 "" mosbatch -2 sh -c 'exit 7'
        prints 10 perl -e 'print system @ARGV' mosbatch -2 sh -c 'kill -USR1 $$'
        fails 127 "missing: No such file" mosbatch -2 missing
        fails 126 "Permission denied" mosbatch -2 /etc/passwd
        fails 127 "directory /missing" mosbatch -2 -E/missing true
        "#,
    );
}

#[test]
fn streams_are_relayed_completely() {
    playground(
        2,
        r#"
        head -c 6000000 /dev/urandom >data
        for mode in -t -i; do
            mosbatch -2 $mode tee /dev/stderr <data 2>copy | cmp - data && cmp copy data || fail "file $mode"
            cat data | mosbatch -2 $mode cmp - data || fail "pipe $mode"
        done
        fails 0 "$(seq 6)" mosbatch -2 sh -c 'for n in 1 3 5; do echo $n; echo $((n + 1)) >&2; done'
        prints late mosbatch -2 sh -c '(while kill -0 $$ 2>&-; do sleep 0.01; done; echo late) &'
        mosbatch -2 yes | head -1 >/dev/null; [ $PIPESTATUS = 141 ] || fail "closed pipe"
        fails 255 "No space left" sh -c 'mosbatch -2 echo lost >/dev/full'
        prints 0 mosbatch -2 wc -c 0>/dev/null
        writers() { for c in a b; do mosbatch -2 perl -e "syswrite STDOUT, q($c) x 999 . qq(\n) for 1..3000" & done; }
        writers | sort -u >unique; lines 2 unique || fail "lines were mixed"
        "#,
    );
}

#[test]
fn unread_input_is_not_consumed() {
    playground(
        2,
        r#"
        share() { mosbatch -2 true; mosbatch -2 sh -c 'read x; echo job $x'; cat; }
        seq 3 >input
        prints "job $(seq 3)" share <input
        prints "job $(seq 3)" share < <(cat input)
        export -f share
        prints "job $(seq 3)" perl -e 'socketpair A, B, 1, 1, 0; print A `cat input`; close A; open STDIN, "<&B"; exec qw(bash -c share)'
        "#,
    );
}

#[test]
fn job_control_and_typing_work_at_a_terminal() {
    let script = include_str!("../data/batch/terminal.py");
    playground(
        2,
        &format!(
            "grep -qs '[23]' /proc/sys/kernel/yama/ptrace_scope && skip 'ptrace_scope below 2'\n\
         python3 - <<'END' || fail terminal\n{script}END\n"
        ),
    );
}

#[test]
fn a_job_and_its_caller_end_together() {
    playground(
        2,
        r#"
        start() { : >pids; "$@" sh -c 'sleep 600 & echo $PPID $$ $!; wait' >pids 2>err & caller=$!; until_ok lines 1 pids; read relay job child <pids; }
        start mosbatch -2; kill -9 $caller; until_ok ended $job,$child,$relay
        start nohup mosbatch -2; kill -HUP $caller; kill $caller
        wait $caller; [ $? = 143 ] && ended $job,$child || fail "SIGTERM"
        start mosbatch -2; kill -9 $relay
        wait $caller; [ $? = 255 ] && grep -q "lost the connection" err || fail "lost relay"
        until_ok ended $job; kill $child
        # Output that nobody reads must not hold up a signal.
        mkfifo full; exec 3<>full
        mosbatch -2 sh -c 'head -c 2000000 /dev/zero; touch written; exec yes' >full & caller=$!
        until_ok test -e written; kill $caller; wait $caller; [ $? = 143 ] || fail "blocked output"
        "#,
    );
}

#[test]
fn a_job_survives_restarts_of_both_daemons() {
    playground(
        2,
        r#"
        mkfifo input; mosbatch -2 cat <input >output & caller=$!
        exec 3>input; echo before >&3; until_ok grep before output
        restart 1 3>&-; restart 2 3>&-
        echo after >&3; exec 3>&-
        wait $caller && grep -q after output || fail "$(cat output)"
        "#,
    );
}

#[test]
fn a_burst_is_spread_over_the_nodes_that_accept_it() {
    let script = r#"
        configure 1 '\xef\xbb\xbfroot yes\r\naccept no'
        until_ok mosbatch -j2 true; until_ok mosbatch -j3 true
        for n in 1 2 3 4 5 6; do mosbatch sh -c "$NODE; exec sleep 600" >>nodes & all="$all $!"; done
        until_ok lines 6 nodes
        # The exact split depends on the measured loads; a unit test covers it.
        prints "2 3" echo $(sort -u nodes)
        fails 127 "MB of memory" mosbatch -m4000000000 true
        "#;
    scripts::balanced(&["-n", "3"], &format!("{HELPERS}{script}"));
}

#[test]
fn node_lists_and_command_files_work_for_every_kind_of_job() {
    playground(
        2,
        r#"
        until_ok mosbatch -j2 true
        prints 2 mosrun -E/tmp -i -t -j2-24,26 sh -c "$NODE"
        prints 2 mosrun -j2,9 perl -e "$WHERE"
        prints 0 mosrun -F -j9 perl -e "$WHERE"
        fails 127 "no node in -j8-9" mosrun -j8-9 true
        prints $'2\n1' mosrun -M -2 sh -c "$NODE; mosrun -1 perl -e '$WHERE'"
        printf '%s\n' "$NODE" "exit 3" "$NODE" >list
        prints $'2\n2' mosbatch -j2 -S2 list,failed; prints "exit 3" cat failed
        echo "perl -e '$WHERE'" >list
        prints 2 mosrun -j2-3 -S1 list
        echo "$NODE" >>list; prints 02 mosrun -M -2 -S1 list
        "#,
    );
}

#[test]
fn a_node_admits_only_what_its_administrator_allows() {
    playground(
        2,
        r#"
        printf '\n11\nn\nq\n' | mos at 2 mosconf >/dev/null
        fails 127 '"accept yes"' mosbatch -2 true
        prints 1 mosbatch -F -2 sh -c "$NODE"
        configure 2 'accept yes\nroot yes\n'
        mos at 2 mosctl block; fails 127 blocked mosbatch -2 true; mos at 2 mosctl noblock
        one=$(address 1) two=$(address 2)
        echo "$two 1" >$(etc 2)/mosix.map
        printf "Other\n50 1 1\n$one 1 1 1 1\n" >$(etc 2)/partners/other
        mos at 2 mossetpe || fail partner
        fails 127 "its own cluster" mosbatch -2 true
        "#,
    );
}

#[test]
fn a_job_has_its_callers_uid_and_the_nodes_groups() {
    let script = r#"
        needs setpriv
        as() { setpriv --reuid $1 --regid 77 --groups 78 mosbatch -2 -E/ "${@:2}"; }
        rm $(etc 2)/batch.conf; mos at 2 mossetpe
        fails 127 '"accept yes"' as 65534 true
        configure 2 'accept yes\n'
        fails 127 '"root yes"' mosbatch -2 true
        prints "$(id 65534)" as 65534 id
        fails 127 "no such user" as 54321 true
        # These stand in for a directory service.
        mkdir nss; printf '#!/bin/sh\necho ann:x:54321:500::/:\n' >nss/getent; printf '#!/bin/sh\necho 500 501\n' >nss/id
        chmod +x nss/*; restart 2 env "PATH=$PWD/nss:$PATH"; until_ok as 54321 true
        prints $'54321\n500 501' as 54321 sh -c 'id -u; id -G'
        "#;
    scripts::as_root(2, &format!("{HELPERS}{script}"));
}

#[test]
fn a_job_can_read_its_users_keys() {
    let script = r#"
        needs setpriv
        keys='($ADD_KEY, $KEYCTL, $JOIN, $UNLINK, $READ, $USER) = (248, 250, 1, 9, 11, -4);'
        perl -e "$keys"'exit(syscall($KEYCTL, $JOIN, 0) < 0)' || skip keyrings
        read_key='@key = ("user", "mos-test-$$", "abc"); $key = syscall $ADD_KEY, @key, 3, $USER;
            print syscall $KEYCTL, $READ, $key, 0, 0; syscall $KEYCTL, $UNLINK, $key, $USER'
        # Like a systemd service, this mosd has an empty session keyring.
        restart 2 perl -e "$keys"'syscall $KEYCTL, $JOIN, 0; exec @ARGV'; until_ok mosbatch -2 true
        for uid in 0 65534; do
            prints 3 setpriv --reuid $uid mosbatch -2 -E/ perl -e "$keys$read_key"
        done
        "#;
    scripts::as_root(2, &format!("{HELPERS}{script}"));
}
