//! The table of attributes against real processes: what each row says is tried, in a native run and with moves.

use mos::image::attributes::table::{InForce, ROWS};
use mos::sys::spawn::fresh;

use crate::support::Scratch;
use crate::support::fixtures::attributes::{build, said};
use crate::support::scripts::playground;

#[test]
fn every_row_is_tried() {
    let scratch = Scratch::new("rows");
    let (names, _) = said(&mut fresh(build(scratch.path())));
    let rows: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
    assert_eq!(names.lines().collect::<Vec<&str>>(), rows);
}

#[test]
fn who_is_kept_at_home_is_told_why() {
    let scratch = Scratch::new("why");
    build(scratch.path());
    let stays = ROWS.iter().filter_map(|row| match row.place {
        InForce::Stays(why) => Some(format!("{}\t{why}\n", row.name)),
        _ => None,
    });
    std::fs::write(scratch.path().join("rows"), stays.collect::<String>()).unwrap();
    playground(
        2,
        &format!(
            r#"
        cd {}
        while IFS='	' read -r name words; do
            rm -f said
            mosrun ./probe "$name" hold >said 2>&1 </dev/null & p=$!
            until_ok grep . said
            if grep -q ready said; then
                # One that had to be born there is a child.
                its=$(pgrep -P $p -x probe) || its=$p
                refused $its 2 "$words"
                mosps | grep "^ *$its " | grep -qF "$words" || fail "$name: no reason is shown"
                kill -9 $its
            fi
            wait $p
        done <rows
        "#,
            scratch.path().display()
        ),
    );
}

/// What the kernel tells of a guest from outside is what it tells of the process at home.
#[test]
fn the_kernel_of_a_guest_knows_its_attributes() {
    let scratch = Scratch::new("known");
    build(scratch.path());
    playground(
        2,
        &format!(
            r#"
        cd {}
        told() {{
            [ $(id -u) != 0 ] || cat /proc/$1/timerslack_ns
            cat /proc/$1/personality
            grep -E '^(THP_enabled|Speculation)' /proc/$1/status
            grep -s merge_any /proc/$1/ksm_stat
        }}
        told $$ >usual
        for name in 'timer slack' 'speculation control' 'transparent huge pages disabled' 'same-page merging (KSM)' personality; do
            [ "$name" != "timer slack" ] || [ $(id -u) = 0 ] || {{ lacks root; continue; }}
            [[ $name != *KSM* ]] || grep -q merge_any usual || {{ lacks "merge_any in ksm_stat"; continue; }}
            rm -f said
            mosrun ./probe "$name" hold >said 2>&1 & p=$!
            until_ok grep . said
            if grep -q ready said; then
                move $p 2
                guest=$(mos at 2 mosps -V | awk -v p=$p '$4 == p {{ print $1 }}')
                told $p >home
                told $guest >there
                cmp home there || fail "$name: $(diff home there)"
                cmp -s usual there && fail "$name: nothing is set"
                kill -9 $p
            fi
            wait $p
        done
        "#,
            scratch.path().display()
        ),
    );
}

/// Also when somebody else changes that at home.
#[test]
fn a_guest_is_scheduled_as_its_user_says() {
    playground(
        2,
        r#"
        # Nice value, policy.
        scheduled() { sed 's/.*) //' /proc/$1/stat | cut -d' ' -f17,39; }
        same() { [ "$(scheduled $p)" = "$(scheduled $guest)" ] && [ "$(scheduled $p)" = "$1" ]; }
        guest_of() { guest=$(mos at 2 mosps -V | awk -v p=$1 '$4 == p { print $1 }'); [ -n "$guest" ]; }
        nice -n 5 mosrun sh -c 'while :; do :; done' & p=$!; all=$p
        until_ok known $p
        move $p 2
        guest_of $p || fail "no guest"
        same "5 0" || fail "it is $(scheduled $guest) there"
        renice -n 9 -p $p >/dev/null
        until_ok same "9 0"
        move $p home
        move $p 2
        guest_of $p || fail "no guest"
        same "9 0" || fail "it is $(scheduled $guest) there"
        "#,
    );
}

/// The kernel of its home counts nothing of what a process uses elsewhere.
#[test]
fn a_limit_of_cpu_time_holds_away() {
    playground(
        2,
        r#"
        ended_by() {
            until_ok known $p
            move $p 2
            wait $p
            ended=$?
            [ $ended = $1 ] || fail "it ended with $ended, not $1"
        }
        (ulimit -S -t 1; exec mosrun sh -c 'while :; do :; done') & p=$!
        ended_by 152
        (ulimit -t 2; exec mosrun sh -c 'trap : XCPU; while :; do :; done') & p=$!
        ended_by 137
        "#,
    );
}
