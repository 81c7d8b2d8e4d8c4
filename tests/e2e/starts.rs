//! Programs that start on another node, and programs that move themselves.

use crate::support::{Scratch, scripts};

/// A program on node 2 is there from its first instruction, also one that another program under mosrun starts.
#[test]
fn a_program_starts_where_it_is_told() {
    scripts::playground(
        3,
        r#"
        where='my ($a, $n) = map { syscall(2, "/proc/self/$_", 0) } "whereami", "nmigs";
            printf "%s %d\n", $a > 65535 ? join(".", unpack("C4", pack("N", $a))) : $a, $n'
        is="2 1"
        [ "$(mosrun -2 perl -e "$where")" = "$is" ] || fail "started elsewhere"
        [ "$(mosrun bash -c "mosrun -2 perl -e '$where'; true")" = "$is" ] || fail "started elsewhere by another"
        # A node without a number is told by its address.
        echo "1 $(address 1) 1" >$MOSIX_ROOT/etc/mosix/userview.map.new; a2=$(address 2); mv $MOSIX_ROOT/etc/mosix/userview.map $MOSIX_ROOT/numbers
        mv $MOSIX_ROOT/etc/mosix/userview.map.new $MOSIX_ROOT/etc/mosix/userview.map; mossetpe || fail mossetpe
        [ "$(mosrun -$a2 perl -e "$where")" = "$a2 1" ] || fail "its address"
        mv $MOSIX_ROOT/numbers $MOSIX_ROOT/etc/mosix/userview.map; mossetpe || fail mossetpe
        mosrun -2 sh -c 'exit 5'; [ $? = 5 ] || fail "status"
        mosrun -2 ./no-such-program 2>/dev/null; [ $? = 127 ] || fail "status of a program that is not there"
        mosrun bash -c 'mosrun -2 ./no-such-program; exit $?' 2>/dev/null; [ $? = 127 ] || fail "status of another's"
        "#,
    );
}

/// Its contents come from home once, but for what is changed there.
#[test]
fn a_library_that_has_been_changed_is_had_anew() {
    scripts::playground(
        2,
        r#"
        cd $MOSIX_ROOT
        made() { echo "int many[20000] = {$1}; int answer(void) { return many[0]; }" >lib.c; gcc -shared -fPIC -o new.so lib.c || fail gcc; }
        made 1; mv new.so libanswer.so
        echo 'int answer(void); int main(void) { return answer(); }' >main.c
        gcc -o main main.c -L. -lanswer -Wl,-rpath,$PWD || fail gcc
        is_old() { [ $(($(date +%s) - $(stat -c %Z libanswer.so))) -gt 3 ]; }
        until_ok is_old
        mosd=$(mos at 2 sh -c 'cat $MOSIX_ROOT/etc/mosix/var/mosd.pid')
        # Libraries of about its size: the loader and the C library are kept, too.
        kept() { for fd in $(find /proc/$mosd/fd -lname '*mos-file*'); do [ $(head -c 4 $fd | tail -c 3) = ELF ] && stat -L -c %s $fd; done | awk '$1 > 80000 && $1 < 120000' | wc -l; }
        mosrun -2 ./main; [ $? = 1 ] || fail "the first time"
        before=$(kept); [ $before -gt 0 ] || fail "nothing is kept"
        mosrun -2 ./main; [ $? = 1 ] || fail "the second time"
        [ $(kept) = $before ] || fail "it was had again"
        # A library beside it would be sent along.
        made 2; cat new.so >libanswer.so; rm new.so
        mosrun -2 ./main; [ $? = 2 ] || fail "it is still the former one"
        until_ok is_old; mosrun -2 ./main; [ $? = 2 ] || fail "later"
        [ $(kept) = $((before + 1)) ] || fail "the new one is not kept"
        "#,
    );
}

/// The workers of a pool import the same modules at the same time.
#[test]
fn a_small_library_that_many_load_together_comes_from_home_once() {
    let scratch = Scratch::new("library");
    let log = scratch.path().join("log");
    scripts::with_all(
        &[
            ("MOS_LOG", "mos::migrate::deputy=trace"),
            ("MOS_LOG_FILE", log.to_str().unwrap()),
        ],
        &["-n", "2", "--no-balance"],
        r#"
        cd $MOSIX_ROOT
        echo 'int many[50000] = {1};' >lib.c; gcc -shared -fPIC -o libmany.so lib.c || fail gcc
        cat >main.c <<'END'
#include <dlfcn.h>
#include <unistd.h>
int main(void) {
    char byte;
    if (write(1, "\n", 1) != 1 || read(0, &byte, 1) != 0) return 2;
    void *library = dlopen("./libmany.so", RTLD_NOW);
    return !library || *(int *)dlsym(library, "many") != 1;
}
END
        gcc -o main main.c -ldl || fail gcc
        mkfifo go; exec 3<>go; loaders=
        for i in 1 2 3 4 5 6 7 8; do mosrun -L -2 ./main <go >>ready 3>&- & loaders="$loaders $!"; done
        is_ready() { [ $(wc -l <ready) = 8 ] && [ $(($(date +%s) - $(stat -c %Z libmany.so))) -gt 3 ]; }
        until_ok is_ready
        : >$MOS_LOG_FILE; exec 3>&-
        for pid in $loaders; do wait $pid || fail "status $?"; done
        copies=$(awk '/reply of/ && $(NF - 1) >= 200000' $MOS_LOG_FILE | wc -l)
        [ $copies = 1 ] || fail "$copies copies"
        "#,
    );
}

/// Nearly every program maps some when it begins.
#[test]
fn files_of_a_locale_come_from_home_once() {
    scripts::playground(
        2,
        r#"
        mosd=$(mos at 2 sh -c 'cat $MOSIX_ROOT/etc/mosix/var/mosd.pid'); file=/usr/lib/locale/C.utf8/LC_CTYPE
        said=$(LC_ALL=C.UTF-8 mosrun -L -2 sh -c 'for i in 1 2 3; do printf "\303\244" | wc -m; done' | xargs)
        [ "$said" = "1 1 1" ] || fail "$said"
        is_kept() { for fd in $(find /proc/$mosd/fd -lname '*mos-file*'); do cmp -n $(stat -c %s $file) $fd $file && return; done; false; }
        until_ok is_kept
        "#,
    );
}

/// Each program of a tree that began with `-b` does, by what it used before; and that is remembered.
#[test]
fn programs_start_where_it_pays() {
    scripts::balanced(
        &["-n", "2", "--cpus", "0/0"],
        r#"
        cd $MOSIX_ROOT
        cat >work <<'END'
#!/usr/bin/perl
my $left = $ARGV[0] * 2e7;
1 while $left-- > 0;
select undef, undef, undef, 0.05 while -e "unseen";
my $where = "/proc/self/whereami";
print syscall(2, $where, 0), "\n";
END
        chmod +x work; ln work short
        several() { mosrun -b sh -c "for i in 1 2 3 4; do ./$1 $2 & done; wait"; }
        # Nothing is known of them: they stay, as they do not run for long.
        [ "$(several short 0 | sort -u)" = 0 ] || fail "a new one started elsewhere"
        mosrun -b sh -c './work 0.3; ./work 0.3; ./short 0'; remembered() { grep -q "work$" $MOS_PROGRAMS; }; until_ok remembered
        mosctl programs /work | grep -q "^ *[0-9.]* .* best node .*/work$" || fail "$(mosctl programs)"
        mosctl programs --ron short | grep -q "starts: Short" || fail "$(mosctl programs --ron)"
        # Where mosd is too busy to say a word in time, programs start here.
        spread() { several work 0.3 >where; grep -q 2 where && grep -q 0 where; }; until_ok spread
        [ "$(several short 0 | sort -u)" = 0 ] || fail "a short one started elsewhere"
        touch unseen
        mosrun -b sh -c './work 2; true' >where & said() { mosps | grep -q " [0-9.]* s, best [a-z]* .*work 2$"; }; until_ok said; rm unseen; wait $!
        (unset MOS_PROGRAMS; HOME=$PWD mosrun -b sh -c './work 0.1'); kept() { grep -q "work$" .cache/mos/programs; }; until_ok kept
        [ "$(mosrun -b -L sh -c 'for i in 1 2 3; do ./work 0.1 & done; wait' | sort -u | wc -l)" = 1 ] || fail "locked, and started elsewhere than their shell"
        # What cannot be executed fails as ever.
        mosrun -b sh -c './work 0.2; mv work gone; for i in 1 2 3; do ./work 0.2 & done; wait $!; echo $?; mv gone work; chmod -x work; ./work 1; echo $?' >said 2>&1
        [ "$(grep -cE '^12[67]$' said)" = 2 ] || fail "$(cat said)"
        chmod +x work; mosrun -b sh -c 'exec ./work 0.1' >said || fail "$(cat said)"
        "#,
    );
}

#[test]
fn programs_start_while_mosd_is_started_again() {
    scripts::playground(
        2,
        r#"
        own=$MOSIX_ROOT/etc/mosix/var/mosd.pid; ended() { ! kill -0 $1; }
        (while [ ! -e $MOSIX_ROOT/enough ]; do mosrun -F -2 sh -c 'exit 4'; echo $?; mosrun sh -c 'mosrun -b true; exit 5'; echo $?; done) >$MOSIX_ROOT/said 2>&1 & all=$!
        for round in 1 2 3 4 5; do
            old=$(cat $own); kill $old; until_ok ended $old
            mosrun true & late=$!
            mosd --no-balance || fail "no mosd"
            wait $late || fail "not started without mosd"
        done
        touch $MOSIX_ROOT/enough; wait $all; all=
        [ "$(sort -u $MOSIX_ROOT/said | tr '\n' ' ')" = "4 5 " ] || fail "$(sort $MOSIX_ROOT/said | uniq -c)"
        "#,
    );
}

#[test]
fn a_node_that_refuses_starts_nothing() {
    scripts::playground(
        2,
        r#"
        mos at 2 mosctl block
        why=$(mosrun -2 touch "$MOSIX_ROOT/ran" 2>&1) && fail "it was started"
        [ $? = 127 ] || fail "status"
        case $why in "mosrun: failed migrating to $(address 2): "*) ;; *) fail "$why" ;; esac
        mosrun bash -c 'mosrun -2 touch "$MOSIX_ROOT/ran" 2>&1; exit $?' >/dev/null; [ $? = 127 ] || fail "another's status"
        [ ! -e "$MOSIX_ROOT/ran" ] || fail "it ran"
        mosrun -F -2 touch "$MOSIX_ROOT/ran" || fail "-F"
        [ -e "$MOSIX_ROOT/ran" ] || fail "-F did not run it"
        "#,
    );
}

#[test]
fn a_program_that_waits_for_memory_is_listed() {
    scripts::playground(
        2,
        r#"
        mosrun -b -m 200000000 true & waiting=$!
        until_ok at_node $waiting starting
        mosps | grep -q "no node has 200000000 MB of free memory *mosrun" || fail "what it waits for"
        moskillall; wait $waiting; [ $? = 143 ] || fail "it was not ended"
        "#,
    );
}

#[test]
fn calls_that_only_home_can_make_fail_or_kill_if_wanted() {
    scripts::playground(
        2,
        r#"
needs_namespaces
        says() { case $out in *"$1"*) ;; *) fail "$out, not: $1";; esac; }
        mosrun unshare -U true || fail "it is refused without an option"
        for node in 1 2; do
            out=$(mosrun -$node -e unshare -U true 2>&1) && fail "-e: no error"
            says "not implemented"
            out=$(mosrun -$node -w unshare -U true 2>&1) && fail "-w: no error"
            says "system call unshare is not supported"
            out=$(mosrun -$node -u unshare -U true 2>&1); [ $? = 137 ] || fail "-u: it was not killed"
            says "which was started with -u"
        done
        # Others by their arguments: shared memory, prctl (speculation control), ioctl (SG_IO).
        calls='sub fails { my ($nr, @args) = @_; $! = 0; syscall($nr, @args); print $!{ENOSYS} ? 1 : 0 }
            fails(9, 0, 4096, 3, 33, -1, 0); fails(157, 53, 0, 0, 0, 0); fails(157, 99999, 0, 0, 0, 0); fails(16, 0, 0x2285, "." x 99);
            fails(16, 0, 0x5401, "." x 99); fails(157, 15, "name")'
        for node in 1 2; do
            [ "$(mosrun -$node perl -MErrno -e "$calls")" = 000000 ] || fail "without an option"
            out=$(mosrun -$node -w perl -MErrno -e "$calls" 2>$MOSIX_ROOT/said)
            [ "$out" = 111100 ] || fail "-w: $out"
            for what in "shared memory (MAP_SHARED)" "prctl option #53" "prctl option #99999" "ioctl 0x2285"; do
                grep -q "mosrun: $what is not supported" $MOSIX_ROOT/said || fail "$what: $(cat $MOSIX_ROOT/said)"
            done
            [ $(wc -l <$MOSIX_ROOT/said) = 4 ] || fail "more: $(cat $MOSIX_ROOT/said)"
        done
        mosrun -e sh -c 'mosrun -u unshare -U true' 2>/dev/null; [ $? = 137 ] || fail "-u inside of -e: it was not killed"
        "#,
    );
}

#[test]
fn programs_can_read_who_may_come() {
    scripts::playground(
        2,
        r#"
        for where in "" -2; do
            [ "$(mosrun $where cat /proc/mosix/priority)" = 65535 ] || fail "it says $(mosrun $where cat /proc/mosix/priority)"
        done
        mosctl block
        [ "$(mosrun cat /proc/mosix/priority)" = 0 ] || fail "blocked, it says $(mosrun cat /proc/mosix/priority)"
        cat /proc/mosix/priority 2>/dev/null && fail "it is there for others"
        "#,
    );
}

/// No node could take a program of 32 bits.
#[test]
fn a_32_bit_program_runs_at_home_wherever_it_was_to_start() {
    scripts::playground(
        2,
        r#"
        printf '%s' 'void _start(void) { __asm__("int $0x80" : : "a"(1), "b"(5)); }' >$MOSIX_ROOT/exits.c
        gcc -m32 -nostdlib -static -o $MOSIX_ROOT/exits $MOSIX_ROOT/exits.c || fail gcc
        printf '#!%s\n' $MOSIX_ROOT/exits >$MOSIX_ROOT/script; chmod +x $MOSIX_ROOT/script
        for how in "" -2 "-F -2"; do
            for program in exits script; do
                out=$(mosrun $how $MOSIX_ROOT/$program 2>&1); [ $? = 5 ] || fail "mosrun $how $program: $out"
                case $out in *"/exits is a 32-bit program - will run in native Linux mode") ;; *) fail "$out";; esac
            done
        done
        mosrun bash -c "mosrun -2 $MOSIX_ROOT/exits; exit \$?" 2>/dev/null; [ $? = 5 ] || fail "started by another"
        (cd $MOSIX_ROOT && PATH=.:$PATH mosrun exits 2>&1 | grep -q '32-bit') || fail "by PATH"
        "#,
    );
}

/// What hinders it is known only when it is there; it must not run at home then.
#[test]
fn a_program_that_cannot_move_says_so_and_does_not_start() {
    scripts::for_all_users(
        2,
        r#"
        if chrt -f 1 true 2>/dev/null; then
            out=$(mosrun chrt -f 1 mosrun -2 sh -c 'echo ran' 2>&1); [ $? = 127 ] || fail "its status: $out"
            [ "$out" = "mosrun: failed migrating to $(address 2): it uses real-time scheduling" ] || fail "$out"
        else
  lacks "real-time scheduling (root)"
fi
# A program that its user may not read, in a cluster of his own.
        [ $(id -u) != 0 ] || as="setpriv --reuid 65533 --regid 65533 --clear-groups"
        dir=$(mktemp -d); chmod 755 $dir; cp $(which true) $dir/unread; chmod 111 $dir/unread
        if $as mos --version >/dev/null 2>&1; then
            out=$(cd /; env -u MOSIX_ROOT -u MOS_PLAYGROUND $as mos playground -n 2 -- mosrun -2 $dir/unread 2>&1)
            case $out in *": no permission to inspect it: its executable is unreadable"*) ;; *) fail "$out";; esac
        fi
        rm -rf $dir
        "#,
    );
}

/// Programs of mosnative are as if there was no MOSIX, until they start one that is under it again.
#[test]
fn a_native_program_finds_no_interface() {
    scripts::playground(
        2,
        r#"
        cat >$MOSIX_ROOT/where <<'END'
$name = "/proc/self/whereami"; $r = syscall(2, $name, 0); print $r < 0 && $!{ENOENT} ? "none" : $r, "\n";
END
        where="perl -MErrno $MOSIX_ROOT/where"
        [ "$(mosnative $where)" = none ] || fail "outside"
        said=$(mosrun sh -c "mosnative $where; mosnative sh -c 'exec mosrun -2 $where'; $where" | tr '\n' ' ')
        [ "$said" = "none 2 0 " ] || fail "$said"
        "#,
    );
}

/// A migration may be in progress when mosnative starts.
#[test]
fn a_native_program_never_becomes_a_guest() {
    scripts::shaken(
        r#"
        cd $MOSIX_ROOT; touch started
        for round in $(seq 40); do
            mosrun sh -c 'exec mosnative sh -c "echo \$\$ >>started; exec sleep 1000"' &
        done
        all_started() { [ $(wc -l <started) = 40 ]; }
        until_ok all_started
        for p in $(cat started); do
            until_ok grep -x sleep /proc/$p/comm
            # A deputy has a connection to its host.
            ! ls -l /proc/$p/fd | grep socket: || fail "$p is remote"
        done
        kill $(cat started); wait
        "#,
    );
}

/// What is not there is as good as down; but if mosd cannot be asked, nobody knows.
#[test]
fn a_program_may_start_here_if_there_is_no_such_node() {
    scripts::playground(
        1,
        r#"
        for node in -10.1.2.3 -77 -rno-such-host.invalid; do
            [ "$(mosrun -F $node echo ran)" = ran ] || fail "$node with -F"
            mosrun $node echo ran 2>/dev/null; [ $? = 127 ] || fail "$node without -F"
        done
        cat >$MOSIX_ROOT/deaf.py <<END
import os, socket
name = os.environ["MOSIX_ROOT"] + "/deaf/etc/mosix/var/mosd.sock"
os.makedirs(os.path.dirname(name))
deaf = socket.socket(socket.AF_UNIX); deaf.bind(name); deaf.listen()
print("listens", flush=True)
while True: deaf.accept()[0].recv(1)
END
        exec 3< <(exec python3 $MOSIX_ROOT/deaf.py); deaf=$!; read -u 3 listens
        out=$(MOSIX_ROOT=$MOSIX_ROOT/deaf mosrun -F -10.1.2.3 echo ran 2>&1); [ $? = 127 ] || fail "mosd is deaf: $out"
        case $out in *"mosd closed the connection"*) ;; *) fail "$out";; esac
        exec 3<&-; kill $deaf
        "#,
    );
}

/// MOSIX's manual has administrators install mosrun so, that users call it by a wrapper only.
#[test]
fn a_set_user_id_mosrun_gives_no_rights() {
    scripts::as_root(
        2,
        r#"
        user="setpriv --reuid 65533 --rgid 65533 --egid 65532 --clear-groups"
        dir=$(mktemp -d); chmod 755 $dir $MOSIX_ROOT $MOSIX_ROOT/..
        cp "$(readlink -f "$(which mos)")" $dir/mosrun
        chown 0:65532 $dir/mosrun; chmod 4755 $dir/mosrun
        # Older kernels reset the effective gid in an execve with no_new_privs.
        natively=$($user setpriv --no-new-privs id -g 2>&1)
        [ "$($user $dir/mosrun id -u) $($user $dir/mosrun id -g)" = "65533 $natively" ] || fail "$($user $dir/mosrun id)"
        for run in "mosrun -p" "mosrun -p -2"; do
            [ "$($user $dir/$run id -u) $($user $dir/$run id -g)" = "65533 65533" ] || fail "$run: $($user $dir/$run id)"
        done
        rm -r $dir
        "#,
    );
}

#[test]
fn a_program_has_its_signal_when_it_has_moved() {
    scripts::playground(
        3,
        r#"
        mosrun perl -e '$SIG{USR1} = sub { $had++ }; ($move, $signal) = map { "/proc/self/$_" } "migrate", "sigmig";
            syscall(2, $signal, 65, 10) == 0 or die "sigmig: $!";
            for (1 .. 60) {
                $before = $had;
                syscall(2, $move, 65, $_ % 3 + 1) == 0 or die "migrate: $!";
                $had == $before + 1 or die "move $_: $had signals, $before before";
            }' || fail "no signal"
        "#,
    );
}

/// No program is executed for them, and they end before the balancer would look.
#[test]
fn forked_workers_spread_unless_nothing_is_to_be_learnt() {
    scripts::balanced(
        &["-n", "2", "--cpus", "0/0"],
        r#"
        cd $MOSIX_ROOT
        cat >pool <<'END'
$where = "/proc/self/whereami";
for (1 .. 4) { fork and next; do { $n++ for 1 .. 1e5 } until (times)[0] > 0.15; exit syscall 2, $where, 0 }
print $? >> 8 while wait > 0;
END
        echo "learn no" >etc/mosix/mosrun.conf
        mosrun -b perl pool >where; [ ! -e $MOS_PROGRAMS ] || fail "something was learnt"
        rm etc/mosix/mosrun.conf
        spread() { mosrun -b sh -c 'perl pool; true' >where; grep -q 2 where && grep -q 0 where; }; until_ok spread
        until_ok grep -q "perl (forked)$" $MOS_PROGRAMS
        "#,
    );
}

/// The others go on, and make says and does what it does when somebody has killed those compilers. But their
/// recipes die of a signal, since make would otherwise keep a target that gcc has left incomplete.
#[test]
fn a_node_that_dies_takes_only_its_compilers_from_make() {
    scripts::playground(
        2,
        r#"
needs make
        cd $MOSIX_ROOT; other=$(mos at 2 sh -c 'echo $MOSIX_ROOT')
        printf 'all: a.o b.o c.o d.o e.o\n%%.o: %%.c\n\t@gcc -c $<\n' >Makefile
        # Each of the first four waits for its header.
        for f in a b c d; do mkfifo $f.h; printf '#include "%s.h"\n' $f >$f.c; done; echo 'int e;' >e.c
        drivers() { pgrep -P $make; }
        compiler() { pgrep -P $(drivers | paste -sd,) -f "/cc1 .* $1\.c "; }
        four() { [ $(compiler '[a-d]' | wc -l) = 4 ]; }
        ends() {
            for f in c d; do echo "int $f;" >$f.h; done
            wait $make; echo "status $?"; ls *.o; rm *.o
            # Lines of two drivers may be mixed.
            grep -o 'Killed signal terminated program cc1' said; grep '^make' said | sort
        }
        make -k -j4 2>said & make=$!
        until_ok four; kill -9 $(compiler '[ab]'); ends >native
        grep -q 'status 2' native && grep -q Killed native && grep -q e.o native || fail "natively: $(cat native)"

        mosrun -b make -k -j4 2>said & make=$!
        until_ok four; there=$(compiler '[ab]'); here="$make $(drivers) $(compiler '[cd]')"
        put() { at_node $1 $2 || { mosmigrate --wait $1 ${2/here/home}; false; }; }
        for p in $here; do until_ok put $p here; done
        for p in $there; do until_ok put $p 2; done
        kill -9 $(grep -lsz "^MOSIX_ROOT=$other\$" /proc/[0-9]*/environ | cut -d/ -f3)
        ends >ours
        sed 's/] Error 1$/] Killed/' native | cmp - ours || fail "$(cat native ours said)"
        [ $(grep -c "Lost communication" said) = 2 ] || fail "nobody is told: $(cat said)"
        for p in $here $there; do until_ok sh -c "! kill -0 $p"; done
        "#,
    );
}

#[test]
fn few_descriptors_are_enough() {
    let script = r#"
        said=$(ulimit -n 32; mosrun -L -2 sh -c '/bin/echo there' 2>&1)
        [ "$said" = there ] || fail "$said"
        # The warden counts a child only if that lives long enough to register.
        cd $MOSIX_ROOT; mkfifo gate
        (ulimit -n 32; exec mosrun -L -2 sh -c 'cat gate; :' >said 2>&1) & job=$!
        is_guest() { child=$(pgrep -P $job cat) && mos at 2 mosps -V | grep " $child "; }
        until_ok is_guest
        move $child 1; move $child 2; echo there >gate
        wait $job && [ "$(cat said)" = there ] || fail "$(cat said)"
        "#;
    scripts::playground(2, script);
}

#[test]
fn make_starts_at_home_although_that_is_busy() {
    scripts::placing(
        &["-n", "2", "--cpus", "0"],
        r#"
        needs make; cd $MOSIX_ROOT
        mosrun -L sh -c 'while :; do :; done' & all=$!
        is_busy() { [ "$(mosbestnode -nu)" != 1 ]; }
        until_ok is_busy
        printf 'all:\n\t@mosps | grep -q "^ *$$PPID .* here  *here "\n' >Makefile
        mosrun -b make || fail "make has left"
        "#,
    );
}
