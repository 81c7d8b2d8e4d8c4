//! Remote starts: reuse of idle hosts, batched opens, and random migration.

use crate::support::scripts;

/// By the program interface, and against orders from outside at the same time.
#[test]
fn programs_move_themselves_and_start_others_while_they_are_moved() {
    scripts::shaken(
        r#"
        mosrun perl -e 'my $name = "/proc/self/migrate"; for (1 .. 150) {
            my $r = syscall(2, $name, 65, $_ % 3 + 1);
            die "open gave $r: $!" if $r != 0;
        }' || fail "a program could not move itself"
        mosrun bash -c 'for i in $(seq 40); do mosrun -2 sh -c "exit 4"; [ $? = 4 ] || exit 1; done' || fail "a start failed"
        "#,
    );
}

/// The host of one that has ended waits for the next one, which has nothing of it.
#[test]
fn programs_begin_where_others_have_ended() {
    scripts::balanced(
        &["-n", "2", "--cpus", "0/0"],
        r#"
        cd $MOSIX_ROOT; other=$(cat ../node-2/etc/mosix/var/mosd.pid)
        cat >work <<'END'
#!/usr/bin/perl
my @begun = times;
my $left = 1e6;
1 while $left-- > 0;
open my $own, "<", "/proc/self/status";
my ($ignored) = map { /^SigIgn:\s*(\S+)/ ? $1 : () } <$own>;
$ignored .= "-" . ($SIG{$_} // 0) for "USR1", "USR2";
my $parent = getppid == $ENV{parent} ? "own" : "other";
open my $limits, "<", "/proc/self/limits";
my ($stack) = map { /^Max stack size\s*(\d+)/ ? $1 : () } <$limits>;
print "$ignored ", getpriority(0, 0), " $parent parent, $stack, ", int 10 * $begun[0], ", @ARGV, $ENV{name}\n";
my $where = "/proc/self/whereami";
print STDERR syscall(2, $where, 0) . "\n";
exit 3;
END
        chmod +x work
        cat >rounds <<'END'
export parent=$$ name=value; trap "" USR1; ulimit -s $1
for round in 1 2 3; do
    if [ $round = 2 ]; then trap "" USR2; else trap - USR2; fi
    for i in 1 2 3 4; do ./work $round "b  c" & all="$all $!"; done
    for p in $all; do wait $p; [ $? = 3 ] || echo "$p ended with $?"; done; all=
    pgrep -P $2 >>hosts
done
END
        sh rounds 4096 $$ 2>/dev/null | sort -u >native; : >hosts
        several() { : >hosts; "$@" mosrun -b sh rounds 4096 $other 2>where | sort -u >there; }
        in_place() { several; away=$(grep -c 2 where); waited=$(sort -u hosts | wc -l); [ $waited -gt 0 ] && [ $waited -lt $away ]; }
        until_ok in_place
        cmp native there || fail "$(cat native there)"
        several nice -n 5; sed 's/ 0 own/ 5 own/' native | cmp - there || fail "$(cat there)"
        "#,
    );
}

/// As in an upgrade: who starts a program just then does not notice it.
/// What it has from home before it asks is what home would have told it then.
#[test]
fn a_program_opens_files_as_others_did_before() {
    const OPENS: &str = include_str!("../data/starts/opens.py");
    scripts::playground(
        2,
        &format!(
            r#"
        cd $MOSIX_ROOT; python=$(python)
        cat >opens.py <<'END'
{OPENS}
END
        files() {{ for i in $(seq 0 29); do seq $i $((i * i * 7)) >file-$i; done; }}
        runs="for i in 0 1 2 3 4 5; do $python opens.py \$i; done"
        files; sh -c "$runs" >here || fail "natively"
        files; mosrun -L -2 sh -c "$runs" >there || fail "$?"
        diff here there || fail "away"
        "#
        ),
    );
}
