//! Messages between processes: programs that are written by the manual page `direct_communication(7)`.

use crate::support::fixtures::mail::programs;
use crate::support::scripts::playground;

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
