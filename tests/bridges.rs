//! TCP connections between processes of two homes that are both away: their bytes pass neither home, and the programs notice nothing.

#[path = "support/scripts.rs"]
#[allow(dead_code, reason = "each test uses a part of the support")]
mod scripts;

use mos::migrate::fault::LINK_POINT;
use scripts::{playground, with};

/// `pair READER WRITER` runs two commands with a connection as their standard input: the first from node 1 on node 3, the second from node 2 on node 4.
/// `counts` writes numbers until there is a file `stop`, and says the last one; `checks` reads them, slowly while there is a file `slow`.
const PRELUDE: &str = concat!(
    "cd $MOSIX_ROOT; gcc -O1 -w -o streams ",
    env!("CARGO_MANIFEST_DIR"),
    r#"/tests/mail/streams.c || fail gcc; mkfifo told
cat >joined <<'END'
use IO::Socket::INET;
($name, $own, $other) = splice @ARGV, 0, 3;
if ($name eq "reader") {
    $listener = IO::Socket::INET->new(LocalAddr => $own, Listen => 1) or die;
    open PORT, ">port"; print PORT $listener->sockport; close PORT;
    $socket = $listener->accept;
} else {
    $socket = IO::Socket::INET->new(LocalAddr => $own, PeerAddr => $other) or die;
}
open PID, ">$name"; print PID $$; close PID;
open STDIN, "+<&", $socket; exec @ARGV;
END
cat >counts <<'END'
open OUT, ">&=0";
until (-e "stop") { syswrite OUT, join "", map { ++$n . "\n" } 1 .. 50 for 1 .. 100 }
open LAST, ">written"; print LAST "$n\n"; close LAST;
kill 9, $$ if @ARGV;
END
cat >checks <<'END'
while (<STDIN>) { $_ == ++$n or die "$_ for $n"; select undef, undef, undef, 0.002 if $n % 1000 == 0 && -e "slow" }
print "$n\n";
END
first=$(address 1) second=$(address 2)
pair() {
    rm -f port stop reader writer
    perl joined reader $first - mosrun -L -3 $1 >read & reading=$!
    until_ok test -s port
    mos at 2 perl joined writer $second $first:$(cat port) mosrun -L -4 $2 & writing=$!
    until_ok test -s writer -a -s reader; writer=$(cat writer) reader=$(cat reader)
}
has_shortcut() { [ $(ls /proc/$1/fd | awk '$1 >= 900' | wc -l) = 2 ]; }
is_direct() { until_ok has_shortcut $writer; until_ok has_shortcut $reader; }
begin() { pair "perl checks" "perl counts $*"; is_direct; }
end() { touch stop; wait $writing; wait $reading || fail "the reader's status"; cmp read written || fail "$(cat read) of $(cat written)"; }
both_succeed() { wait $reading || fail "the reader: $*"; wait $writing || fail "the writer: $*"; }
declare -A home=([reader]=1 [writer]=2)
sends() { mos at ${home[$1]} mosmigrate --wait ${!1} $2 >/dev/null; }
"#
);

#[test]
fn bytes_pass_neither_home() {
    let script = r#"
        few_at_home() {
            pair "./streams reader 60 whole" "./streams writer 60 whole"
            wait $reading && wait $writing || { touch wrong; return 0; }
            [ $(cat read) -lt 25 ]
        }
        until_ok few_at_home
        [ ! -e wrong ] || fail "they have failed"
        "#;
    playground(4, &format!("{PRELUDE}{script}"));
}

#[test]
fn nothing_is_lost_whatever_both_do_and_wherever_they_move() {
    let script = r#"
        for how in "" whole; do
            pair "./streams reader 60 $how" "./streams writer 60 $how"
            while kill -0 $reader; do
                for who in reader writer; do has_shortcut ${!who} && sends $who $((1 + RANDOM % 4)); done
                sleep 0.02
            done >/dev/null 2>&1
            both_succeed $how
        done
        "#;
    playground(4, &format!("{PRELUDE}{script}"));
}

/// The reader is slow, so that there are always unread bytes.
#[test]
fn others_may_move_stop_and_kill() {
    let script = r#"
        touch slow
        wardens() { root=$(mos at $1 printenv MOSIX_ROOT); for p in $(pgrep -x mos-warden); do grep -qzx "MOSIX_ROOT=$root" /proc/$p/environ && echo $p; done; }
        has_ended() { ! has_shortcut $1; }
        for who in writer reader; do
            begin; sends $who home || fail "the $who stays"; end
        done
        # The reader takes what is unread home while its writer can do nothing.
        begin; kill -STOP $writer; sends reader home || fail "the reader stays"; kill -CONT $writer; end
        begin; kill -STOP $reader; until_ok has_ended $writer; kill -CONT $reader; end
        # What a process has written before it is killed is read: its warden stays for that.
        begin killed; end
        # Without a bridge each host puts home what its own process has written.
        for who in writer reader; do
            begin; kill -9 $(wardens ${home[$who]} | tail -n 1); until_ok sends reader home; end
        done
        begin; kill -9 $reader; touch stop; wait $writing
        none_left() { [ -z "$(wardens 1; wardens 2)" ]; }
        until_ok none_left
        "#;
    playground(4, &format!("{PRELUDE}{script}"));
}

/// Both hosts live, and agree by way of the bridge on what has arrived.
#[test]
fn a_link_that_breaks_loses_nothing() {
    let script = r#"
        pair "./streams reader 60 whole" "./streams writer 60 whole"; both_succeed
        "#;
    let options = ["-n", "4", "--no-balance"];
    with(
        ("MOS_FAULT", LINK_POINT),
        &options,
        &format!("{PRELUDE}{script}"),
    );
}
