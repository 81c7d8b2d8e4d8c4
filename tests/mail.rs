//! Messages between processes: programs that are written by the manual page `direct_communication(7)`.

#[path = "support/scripts.rs"]
#[allow(dead_code, reason = "each test uses a part of the support")]
mod scripts;

use std::path::Path;
use std::sync::OnceLock;

use mos::sys::spawn::fresh;
use scripts::{playground, shaken};

/// The directory of the programs of `tests/mail`, built with the header that users have.
fn programs() -> &'static str {
    static BUILT: OnceLock<String> = OnceLock::new();
    BUILT.get_or_init(|| {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("mail");
        std::fs::create_dir_all(&dir).unwrap();
        let top = Path::new(env!("CARGO_MANIFEST_DIR"));
        for name in ["manual", "order", "polls"] {
            let made = fresh("gcc")
                .args(["-O1", "-w", "-I"])
                .arg(top.join("conf"))
                .arg("-o")
                .arg(dir.join(name))
                .arg(top.join(format!("tests/mail/{name}.c")))
                .status();
            assert!(made.unwrap().success(), "{name} does not build");
        }
        dir.to_string_lossy().into_owned()
    })
}

#[test]
fn all_is_as_the_manual_says() {
    let dir = programs();
    playground(
        3,
        &format!(
            r#"
        for where in -h -2; do for program in "manual" "polls" "order 4 300"; do
            timeout 60 mosrun $where {dir}/$program >$MOSIX_ROOT/said 2>&1 || fail "$program at $where: $(cat $MOSIX_ROOT/said)"
        done; done
        "#
        ),
    );
}

#[test]
fn two_hundred_send_to_one() {
    let dir = programs();
    let script = format!(
        r#"mosrun -L -2 {dir}/order 200 20 >$MOSIX_ROOT/said 2>&1 || fail "$(cat $MOSIX_ROOT/said)""#
    );
    playground(2, &script);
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

#[test]
fn nothing_is_lost_while_all_move() {
    let dir = programs();
    shaken(&format!(
        r#"
        for round in 1 2 3; do for program in "manual 50" "polls" "order 3 100"; do
            timeout 100 mosrun {dir}/$program >$MOSIX_ROOT/said 2>&1 || fail "$program: $(cat $MOSIX_ROOT/said)"
        done; done
        "#
    ));
}
