//! The tools by which nodes are configured and watched: typed to by scripts, in playgrounds.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use mos::config::{
    FreezeConf, Hosts, Lookup, MosrunConf, NodeMap, Partner, PrivateConf, UserView, read_ports,
};
use mos::sys::spawn::fresh;

use crate::support::MOS;
use crate::support::Scratch;
use crate::support::scripts::playground;

fn sample(name: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/conf")).join(name)
}

#[test]
fn the_samples_are_right() {
    let hosts: &dyn Lookup = &Hosts::default();
    assert!(NodeMap::read(&sample("mosix.map"), hosts).is_ok());
    assert!(UserView::read(&sample("userview.map"), hosts).is_ok());
    assert!(read_ports(&sample("ports")).is_ok());
    let freeze = FreezeConf::read(&sample("freeze.conf")).unwrap();
    assert!(freeze.policy.is_some() && freeze.dirs.len() == 1);
    assert!(PrivateConf::read(&sample("private.conf")).is_ok());
    let mosrun = MosrunConf::read(&sample("mosrun.conf")).unwrap();
    assert_eq!(mosrun, MosrunConf::default());
    let text = std::fs::read_to_string(sample("partner")).unwrap();
    let partner = Partner::parse("partner", &text, &sample("partner"), hosts).unwrap();
    assert_eq!(partner.nodes().count(), 20);
}

#[test]
fn commands_are_installed_beside_the_program_and_hide_no_others() {
    let scratch = Scratch::new("install");
    scratch.copy_mos();
    // The directory by another name than the program sees, and a second time.
    for dir in [".", "./."] {
        let mut install = fresh(scratch.path().join("mos"));
        let install = install.args(["--install", dir]).current_dir(scratch.path());
        let out = install.output().unwrap();
        assert!(out.status.success(), "{out:?}");
    }
    let entries = std::fs::read_dir(scratch.path()).unwrap();
    let names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    assert!(names.contains(&"mosrun".to_string()), "{names:?}");
    assert!(
        names
            .iter()
            .all(|name| name.starts_with("mos") || name == "mrc"),
        "{names:?}"
    );
}

/// An image of a diskless machine's root: nothing in it may refer to this one.
#[test]
fn an_image_gets_the_program_and_what_belongs_to_it() {
    let scratch = Scratch::new("image");
    for _ in 0..2 {
        let out = fresh(env!("CARGO_BIN_EXE_mos"))
            .args(["--install", "/usr/bin", "--root"])
            .arg(scratch.path())
            .output()
            .unwrap();
        assert!(out.status.success(), "{out:?}");
    }
    let usr = scratch.path().join("usr");
    let link = std::fs::read_link(usr.join("bin/mosrun")).unwrap();
    assert_eq!(link, Path::new("mos"));
    let installed = std::fs::metadata(usr.join("bin/mos")).unwrap().len();
    let own = std::fs::metadata(env!("CARGO_BIN_EXE_mos")).unwrap().len();
    assert_eq!(installed, own);
    let text = |name: &str| std::fs::read_to_string(usr.join(name)).unwrap();
    assert!(text("share/man/man7/mosix.7").contains(".Dt MOSIX 7"));
    assert!(text("share/bash-completion/completions/mosctl").contains(" localstatus "));
    assert!(text("share/doc/mos/examples/mosix.map").contains("192.0.2."));
    let script = usr.join("share/doc/mos/examples/mprolog");
    let mode = std::fs::metadata(script).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o755);
    assert!(text("lib/systemd/system/mosd.service").contains("ExecStart=/usr/bin/mosd "));
}

/// As in an upgrade: `cp` cannot write to a program that runs, and nobody is to notice that its file is another.
#[test]
fn a_program_is_replaced_while_it_runs() {
    let script = format!(
        r#"
        d=$MOSIX_ROOT/installed; mkdir $d
        cp {MOS} $d/mos && $d/mos --install $d >/dev/null || fail "not installed"
        PATH=$d:$PATH
        ended() {{ ! kill -0 $1; }}
        again() {{ old=$(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid); kill $old; until_ok ended $old; mosd --no-balance || fail "no mosd"
            until_ok sh -c 'mosctl localstatus | grep "2 of 2"'; }}
        again
        spin; home=$pid; spin; away=$pid; spin; other=$pid
        move $away 2
        cp {MOS} $d/mos 2>/dev/null && fail "a running program was written to"
        said=$({MOS} --install $d) || fail "$said"
        case $said in *"still running the old binary"*) ;; *) fail "$said";; esac
        mosctl doctor | grep -q "after an upgrade" || fail "doctor says nothing"
        # The old ones go on with what they have, and the new mosd knows them.
        move $away home; move $other 2
        again
        until_ok known $home; until_ok known $other
        move $other home; move $home 2; move $away 2
        mosctl doctor | grep "upgrade" && fail "it has been started again"
        true
        "#
    );
    playground(2, &script);
}

#[test]
fn a_login_that_moves_locks_nobody_out() {
    let script = format!(
        r#"
needs script
        export HOME=$MOSIX_ROOT/home SHELL=/bin/sh; mkdir $HOME
        # What comes after the sample is only reached in a plain shell.
        echo '. {sample}; echo plain; exit 9' >$HOME/login
        # login WORD STATUS LINE...: what is typed; the last line ends the shell.
        login() {{ word=$1 status=$2; shift 2
            said=$(printf '%s
' "$@" | script -qec "sh $HOME/login" /dev/null); got=$?
            [ $got = $status ] || fail "status $got, not $status: $said"
            case $said in *"$word"*) ;; *) fail "no $word: $said";; esac; }}
        login plain 9
        : >$HOME/.mosix-login
        login "it moves" 5 'echo "it $MOSIX_LOGIN"' 'exit 5'
        login plain 9 'exit 127'
        login plain 9 'kill -9 $$'
        MOSIX_ROOT=$HOME login plain 9
        "#,
        sample = sample("login.sh").display()
    );
    playground(1, &script);
}

/// As `/etc/init.d/mosix`.
#[test]
fn a_node_is_started_and_stopped_as_ever() {
    let script = format!(
        r#"
        init() {{ {script} "$@"; }}
        state() {{ init status >/dev/null; [ $? = $1 ] || fail "status is not $1"; }}
        spin
        state 0; init start; init stop; state 3; init stop; init try-restart; state 3
        init start; state 0; until_ok known $pid
        init restart; state 0; until_ok known $pid
        init reload; init 2>/dev/null; [ $? = 2 ] || fail "no usage"
        "#,
        script = sample("mosix.init").display()
    );
    playground(1, &script);
}

#[test]
fn a_workstation_is_its_users_while_one_is_there() {
    let script = format!(
        r#"
        spin; p=$pid
        move $p 2
        # A process opens a session and closes it; who(1) would know none of these.
        session() {{ mos at 2 sh -c "echo \$\$ >$MOSIX_ROOT/session-$1
            {hook} in; : >$MOSIX_ROOT/in-$1
            until [ -e $MOSIX_ROOT/leave-$1 ]; do sleep 0.05; done
            PAM_TYPE=close_session {hook}; : >$MOSIX_ROOT/out-$1" & sessions="$sessions $!"; }}
        begun() {{ until_ok test -e $MOSIX_ROOT/in-$1; }}
        ended() {{ until_ok test -e $MOSIX_ROOT/out-$1; }}
        session a; session b
        until_ok at_node $p here
        begun a; begun b
        refused $p 2 "blocked"
        : >$MOSIX_ROOT/leave-a; ended a
        refused $p 2 "blocked"
        # One that comes while the other goes, and is killed: its end is not told.
        session c; : >$MOSIX_ROOT/leave-b; ended b; begun c
        refused $p 2 "blocked"
        session d; begun d
        kill -9 $(cat $MOSIX_ROOT/session-c)
        refused $p 2 "blocked"
        # Two that go at once.
        session e; begun e
        : >$MOSIX_ROOT/leave-d; : >$MOSIX_ROOT/leave-e; ended d; ended e
        wait $sessions
        move $p 2
        "#,
        hook = sample("workstation.sh").display()
    );
    playground(2, &script);
}

#[test]
fn runs_and_moves_are_noted_where_that_is_wanted() {
    playground(
        2,
        r#"
needs socat
        root=$(cd $MOSIX_ROOT/../node-2; pwd)
        for dir in $MOSIX_ROOT $root; do
            mkdir $dir/dev; : >$dir/etc/mosix/.log_mosrun
            (cd $dir/dev; exec socat -u UNIX-RECV:log CREATE:seen) & loggers="$loggers $!"
            until_ok test -S $dir/dev/log
        done
        setpe() { mos at $1 mossetpe || fail mossetpe; }; setpe 1; setpe 2
        spin; p=$pid
        until_ok grep -qa "user .* runs mosrun sh -c" $MOSIX_ROOT/dev/seen
        move $p 2
        until_ok grep -qa "leaves for $(address 2)" $MOSIX_ROOT/dev/seen
        until_ok grep -qa "process $p of $(address 1) arrives" $root/dev/seen
        move $p home
        until_ok grep -qa "process $p returns home" $MOSIX_ROOT/dev/seen
        kill $loggers
        "#,
    );
}

#[test]
fn a_stored_image_is_configured_by_answers() {
    playground(
        1,
        r#"
        image=$MOSIX_ROOT/image; mkdir -p $image/etc; etc=$image/etc/mosix
        is() { [ "$(cat $etc/$1)" = "$2" ] || fail "$1: $(cat $etc/$1)"; }
        answer() { printf '%s\n' $image "$@" | mosconf >$MOSIX_ROOT/said || fail mosconf; }
        answer 1 n 192.168.3.1 10 n 192.168.3.5 3 + n 10.0.0.1 1 y a 10.9.9.9 10.0.0.1 'd 2' q
        is mosix.map "192.168.3.1 10 p
10.0.0.1 1
10.9.9.9=10.0.0.1"
        grep -q "NOT written: .*mosix.map:2: overlaps" $MOSIX_ROOT/said || fail "no overlap"
        grep -q "NOT written: .* is an alias of 10.0.0.1" $MOSIX_ROOT/said || fail "no alias"
        answer 2 'a b' 'a b' q
        is secret "a b"
        [ "$(stat -c %a $etc/secret)" = 600 ] || fail "the secret's mode"
        answer 3 a n 100 far 10.5.0.1 5 q
        is userview.map "1 192.168.3.1 10
11 10.0.0.1 1
100 10.5.0.1 5"
        grep -q 'unknown host "far"' $MOSIX_ROOT/said || fail "a host that is not there"
        answer 4 n lab 'The lab' 10.5.0.1 20 '' n 10.6.0.1 1 n r y n p 70000 70 t 'Another lab' q q
        is partners/lab "Another lab
70 1 0
10.5.0.1 20 1 1 0
10.6.0.1 1 1 1 1"
        sed -i '1i # note' $etc/partners/lab
        answer 4 1 'd 1' p 60 t Lab q q
        is partners/lab "$(printf '# note\nLab\n60 1 0\n10.6.0.1 1 1 1 1')"
        answer 4 n old Old 10.7.0.1 1 n q 'd 2'
        [ "$(ls $etc/partners)" = lab ] || fail "$(ls $etc/partners)"
        answer 5 0 12000
        is speed 12000
        answer 6 p '' '' '' '' '' '' '' '' '' n tmp 1 n /tmp 2 u 1234
        is freeze.conf "1 1 6 4 0 -1 1 -1 20 0
/tmp 2
U 1234"
        answer 6 p n 5.5 3 -1 7 2 30 10 100 q
        grep -q "^1 0 5.5 3 -1 7 2 30 10 100$" $etc/freeze.conf || fail "freeze.conf"
        answer 7 f w y y
        is mosrun.conf "best force
unsupported w
memory required
portable yes"
        answer 8 /priv 100 - other /other ''
        is private.conf "O /priv 100
G /other 1024"
        answer 9 a 10.0.0.1 m 5 r 30 l y q q
        is mosip 10.0.0.1; is maxguests 5; is retainpri 30
        [ -e $etc/.log_mosrun ] || fail log
        answer 9 a - m - l n q q
        [ ! -e $etc/mosip ] && [ ! -e $etc/maxguests ] && [ ! -e $etc/.log_mosrun ] || fail "not removed"
        echo $image/none | mosconf && fail "an image that is not there"
        printf '# ours\n1 1 6 4\n/a 2 # fast\n' >$etc/freeze.conf
        answer 6 n /b 1 u nobody q q
        is freeze.conf '# ours
1 1 6 4 -1 -1 0 -1 20 0
/b
/a 2 # fast'
        grep -q 'no user "nobody"' $MOSIX_ROOT/said || fail "a user that is not there"
        answer 9 v y q q; rm -r $image/var/mosix; answer q
        [ -d $image/var/mosix ] && [ "$(readlink $etc/var)" = /var/mosix ] || fail "no var"
        printf '%s\n' $image 1 n 10.1.1.1 | mosconf && fail "half an answer"
        ln -sf /dev/null $etc/speed; echo $image | mosconf && fail "a link out of the image"
        true
        "#,
    );
}

/// ^Z while a password is typed is as if it were not, and ^C has the terminal show what is typed again.
const PASSWORD: &str = r#"
import os, pty, sys, termios
def echo(): return termios.tcgetattr(fd)[3] & termios.ECHO
def type(keys, until):
    os.write(fd, keys)
    said = b""
    while until not in said: said += os.read(fd, 1000)
pid, fd = pty.fork()
if pid == 0: os.execvp("mosconf", ["mosconf"])
type(b"\n", b"Exit"); type(b"2\n", b"cancel): ")
if echo(): sys.exit("the password is shown")
type(b"\x1aab\n", b"Retype the secret: ")
os.write(fd, b"\x03")
ended = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
if ended != -2 or not echo(): sys.exit(f"{ended}, {echo()}")
"#;

#[test]
fn a_password_that_is_not_finished_leaves_the_terminal_as_it_was() {
    let script = format!("python3 -c '{PASSWORD}' || fail mosconf");
    playground(1, &script);
}

#[test]
fn a_running_node_takes_its_new_configuration() {
    playground(
        1,
        r#"
        printf '%s\n' '' 5 20000 q | mosconf | grep -q "new configuration is in effect" || fail mosconf
        mosctl status | grep -q "20000 units" || fail status
        "#,
    );
}

#[test]
fn nodes_without_a_map_find_each_other() {
    playground(
        3,
        r#"
        address=$(address 1)
        restart() { mos at $1 sh -c 'kill $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)
            while mosctl status; do sleep 0.05; done
            rm -f $MOSIX_ROOT/etc/mosix/*.map; until mosd --await-map; do sleep 0.05; done' >/dev/null 2>&1; }
        stop() { mos at $1 sh -c 'kill $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)'; }
        # Without kernel TLS, this needs relayed links.
        for n in 1 2; do echo required >$MOSIX_ROOT/../node-$n/etc/mosix/encryption; done
        for n in 1 2 3; do restart $n; done
        [ "$(mossetpe -r)" = $address ] || fail "it is not alone"
        echo another >$MOSIX_ROOT/../node-3/etc/mosix/secret
        restart 3
        printf '\n\n\n' | mos_autoconf || fail mos_autoconf
        [ "$(cat $MOSIX_ROOT/etc/mosix/mosix.map)" = "$address 2 p" ] || fail "$(cat $MOSIX_ROOT/etc/mosix/mosix.map)"
        until_ok sh -c "mos at 2 mosctl localstatus | grep -q '2 of 2 nodes'"
        # One more: it is taken in from a node that the others know. By itself it would become a cluster that they do not find.
        cp $MOSIX_ROOT/etc/mosix/secret $MOSIX_ROOT/../node-3/etc/mosix/secret
        restart 3
        said=$(printf '\n\n\n' | mos at 3 mos_autoconf) || fail "mos_autoconf at 3"
        case $said in *"$address skipped: it has a different secret"*"Nothing was changed."*) ;; *) fail "$said";; esac
        [ ! -e $MOSIX_ROOT/../node-3/etc/mosix/mosix.map ] || fail "node 3 is a cluster"
        printf '\n\n\n' | mos_autoconf || fail mos_autoconf
        until_ok sh -c "mos at 3 mosctl localstatus | grep -q '3 of 3 nodes'"
        [ "$(mosctl whois 3)" = "$(mos at 3 mosctl whois)" ] || fail whois
        # Nodes of a partner keep their numbers, on each node its own.
        for n in 1 2; do mos at $n sh -c "mkdir -p \$MOSIX_ROOT/etc/mosix/partners
            printf 'Others\n50 1 1\n10.0.0.1 2 1 1 1\n' >\$MOSIX_ROOT/etc/mosix/partners/others
            echo $n$n 10.0.0.1 2 >>\$MOSIX_ROOT/etc/mosix/userview.map; mossetpe -A"; done
        printf '\n\n\n' | mos_autoconf || fail mos_autoconf
        for n in 1 2; do mos at $n grep -qx "$n$n 10.0.0.1 2" "$MOSIX_ROOT/../node-$n/etc/mosix/userview.map" || fail "numbers at $n"; done
        # One that is down would no more be in the map.
        stop 3
        until_ok sh -c '! mos at 3 mosctl status'
        said=$(printf '10.0.0.0/24\n\nn\n' | mos_autoconf) || fail "mos_autoconf without node 3"
        case $said in *"is not in that subnet"*"${address%.*}.3 is in the current map"*) ;; *) fail "$said";; esac
        stop 1; stop 2
        "#,
    );
}

#[test]
fn the_monitor_prints_a_table_into_a_pipe() {
    playground(
        3,
        r#"
        [ "$(mosmon | wc -l)" = 4 ] || fail "$(mosmon)"
        mosmon -t | grep -q "3 of 3 nodes" || fail count
        [ "$(mosmon --ron | grep -c 'alive: true')" = 3 ] || fail ron
        mosmon --ron | grep -q 'number: 2,' || fail "$(mosmon --ron)"
        a2=$(address 2); numbers=$MOSIX_ROOT/etc/mosix/userview.map
        listed() { mosmon --json | python3 -c 'import json, sys; print(*(n["number"] for n in json.load(sys.stdin)))'; }
        echo "7 $a2 1" >$numbers; mossetpe || fail mossetpe
        [ "$(listed)" = 7 ] || fail "one number: $(listed)"
        rm $numbers; mossetpe || fail mossetpe
        [ "$(listed)" = "None None None" ] || fail "no numbers: $(listed)"
        mosmon | grep -q "^ *- $a2 " || fail "$(mosmon)"
        "#,
    );
}

#[test]
fn the_monitor_follows_keys_in_a_terminal() {
    playground(
        2,
        r#"
needs script
        mkfifo $MOSIX_ROOT/keys
        # Its programs are this shell's, whatever the user's is.
        export TERM=xterm SHELL=/bin/sh
        script -qfc 'stty rows 20 cols 60; tty >$MOSIX_ROOT/tty; mosmon; echo status $?; stty -a' $MOSIX_ROOT/seen <$MOSIX_ROOT/keys >/dev/null 2>&1 & terminal=$!
        exec 3>$MOSIX_ROOT/keys
        sees() { (until_ok grep -qa "$1" $MOSIX_ROOT/seen) || fail "there is: $(cat -v $MOSIX_ROOT/seen)"; }
        sees LOAD
        printf m >&3; sees MEMORY
        printf m >&3; sees SWAP
        printf s >&3; sees SPEED
        printf f >&3; sees FROZEN
        printf c >&3; sees CORES
        # A window of any size.
        tty=$(cat $MOSIX_ROOT/tty)
        for size in "1 1" "2 5" "300 200" "20 80"; do set -- $size; stty -F $tty rows $1 cols $2; printf 'nwV\033[Cpva' >&3; done
        printf l >&3; printf h >&3; sees "q              quit"
        printf x >&3; printf t >&3; sees "2 of 2 nodes"
        # It outlives mosd.
        kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid); sees "0 of 2 nodes"
        : >$MOSIX_ROOT/seen
        mosd --no-balance || fail mosd
        sees "2 of 2 nodes"
        printf q >&3; sees "status 0"
        # The terminal is as it was.
        as_it_was() { sees " icanon"; sees " echo "; }
        as_it_was
        exec 3>&-
        wait $terminal
        # Also after a signal; and a terminal without colours is sent none.
        : >$MOSIX_ROOT/seen
        TERM=vt100 script -qfc 'stty rows 20 cols 60; here=$(tty); mosmon <$here & echo $! >$MOSIX_ROOT/pid; wait $!; echo status $?; stty -a' $MOSIX_ROOT/seen <$MOSIX_ROOT/keys >/dev/null 2>&1 & terminal=$!
        exec 3>$MOSIX_ROOT/keys
        sees LOAD
        kill -TERM $(cat $MOSIX_ROOT/pid); sees "status 143"
        as_it_was
        grep -qaF '[?1049l' $MOSIX_ROOT/seen || fail "the other screen stays"
        grep -qaF '[38;' $MOSIX_ROOT/seen && fail "colours"
        exec 3>&-
        wait $terminal
        # One that cannot be drawn on.
        TERM=dumb script -qfc 'mosmon -t' $MOSIX_ROOT/seen </dev/null >/dev/null
        sees "2 of 2 nodes"; grep -qaF '[?1049' $MOSIX_ROOT/seen && fail "drawn on"
        true
        "#,
    );
}

#[test]
fn frozen_processes_are_counted_whoever_ordered_it() {
    playground(
        1,
        r#"
        mosrun sleep 1000 & one=$!; mosrun sleep 1000 & two=$!; all="$one $two"
        until_ok known $one; until_ok known $two
        mosmigrate --wait $one freeze || fail freeze; mosmigrate --wait $two preempt || fail preempt
        mosps | awk '{print $1, $5}' >$MOSIX_ROOT/listed
        grep -q "^$one M$" $MOSIX_ROOT/listed && grep -q "^$two P$" $MOSIX_ROOT/listed || fail "$(cat $MOSIX_ROOT/listed)"
        [ $(mosctl rstatus | cut -d" " -f6) = 2 ] || fail "$(mosctl rstatus)"
        mosctl status | grep -q "2 frozen" || fail "$(mosctl status)"
        counted() { mosmon --ron | tr -d ' \n' | grep -q "frozen:$1"; }
        until_ok counted 2
        mosmigrate --wait $two continue || fail continue
        until_ok counted 1
        mosmigrate --wait $one continue || fail continue
        "#,
    );
}

#[test]
fn a_node_that_is_off_is_in_no_cluster() {
    playground(
        2,
        r#"
        [ $(mossetpe -r | wc -l) = 2 ] || fail "$(mossetpe -r)"
        mossetpe -off || fail off
        [ -z "$(mossetpe -r 2>/dev/null)$(mossetpe -R 2>/dev/null)" ] || fail "$(mossetpe -r)"
        mossetpe || fail on
        [ $(mossetpe -r | wc -l) = 2 ] || fail "$(mossetpe -r)"
        "#,
    );
}

#[test]
fn a_terminal_is_told_what_takes_long() {
    playground(
        2,
        r#"
needs script
        mosd=$(cat $MOSIX_ROOT/../node-2/etc/mosix/var/mosd.pid)
        spin
        while_mute() {
            kill -STOP $mosd
            script -qfc "$1" $MOSIX_ROOT/seen </dev/null >/dev/null 2>&1 & terminal=$!
            until_ok grep -qa "$2" $MOSIX_ROOT/seen
            kill -CONT $mosd
            wait $terminal
            grep -qa "$3" $MOSIX_ROOT/seen || fail "$(cat -v $MOSIX_ROOT/seen)"
        }
        while_mute "mosmigrate --wait $pid 2" "$pid: on its way, [0-9]* s" "$pid has moved"
        while_mute "mosrun -2 echo ran" "mosrun: waiting for $(address 2)" "^ran"
        "#,
    );
}
