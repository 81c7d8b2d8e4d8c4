//! Messages between processes: programs that are written by the manual page `direct_communication(7)`.

use crate::support::fixtures::mail::programs;
use crate::support::scripts::{faulty, playground};

#[test]
fn all_is_as_the_manual_says() {
    let path = programs();
    playground(
        3,
        &format!(
            r#"{path}
        for where in -h -2; do for program in "manual" "polls" "order 4 300"; do
            timeout 60 mosrun $where $program >$MOSIX_ROOT/said 2>&1 || fail "$program at $where: $(cat $MOSIX_ROOT/said)"
        done; done
        "#
        ),
    );
}

#[test]
fn a_message_that_arrives_during_a_migration_raises_sigio() {
    let script = r#"
        cd $MOSIX_ROOT; mkfifo in; exec 7<>in
        mosrun -L -2 perl -e '$SIG{IO} = sub { mkdir "signal" . ++$count };
            syscall(2, $path = "/proc/mosix/mybox", 64, 16) >= 0 or die; mkdir "ready";
            select undef, undef, undef, 0.05 while 1' & p=$!
        until_ok test -e ready
        mosrun -L -2 perl -e '$fd = syscall(2, $path = "/proc/mosix/mbox/0.0.0.0/$ARGV[0]", 1);
            syscall(1, $fd, $_, 1), mkdir "sent$." while <STDIN>' $p <in & all="$p $!"
        echo >&7; until_ok test -e signal1
        is_stopped() { host=$(pgrep -r T -f '^mos-host' -P $(pgrep -d, -P $PPID)); }
        mosmigrate $p 3; until_ok is_stopped
        echo >&7; until_ok test -e sent2; kill -CONT $host
        until_ok at_node $p 3; until_ok test -e signal2
        "#;
    faulty("node-3/target.verdict:stop", script);
}

/// Languages that add `O_CLOEXEC` to what they open.
#[test]
fn other_languages_need_no_library() {
    playground(
        2,
        r#"
        cat >$MOSIX_ROOT/talks.py <<'END'
import asyncio, os, subprocess, sys
mine, parent = os.open("/proc/mosix/mybox", os.O_CREAT, 0), os.getpid()
def end(): return os.open(f"/proc/mosix/mbox/0.0.0.0/{parent}", os.O_WRONLY)
if os.fork() == 0:
    os.write(end(), b"hello")
    os._exit(0)
print(os.read(mine, 100), os.wait()[1])
them = end()
done = subprocess.run(["sh", "-c", "echo from a program"], stdout=them)
print(os.read(mine, 100), done.returncode)
async def talk():
    came = asyncio.Event()
    asyncio.get_running_loop().add_reader(mine, came.set)
    asyncio.get_running_loop().call_later(0.1, os.write, them, b"later")
    await came.wait()
    print(os.read(mine, 100))
asyncio.run(talk())
END
        for where in -h -2; do
            timeout 60 mosrun $where python3 $MOSIX_ROOT/talks.py >$MOSIX_ROOT/said 2>&1 || fail "$?: $(cat $MOSIX_ROOT/said)"
            [ "$(tr '\n' ' ' <$MOSIX_ROOT/said)" = "b'hello' 0 b'from a program\\n' 0 b'later' " ] || fail "$where: $(cat $MOSIX_ROOT/said)"
        done
        "#,
    );
}
