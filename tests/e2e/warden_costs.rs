//! The questions to the warden that take it many syscalls, and the limits of its searches.

use crate::support::Scratch;
use crate::support::scripts::{playground, with_all};

/// `asked NAME` prints how often the warden has had that request.
fn with_request_log(script: &str) {
    let scratch = Scratch::new("warden_costs");
    let log = scratch.path().join("log");
    let variables = [
        ("MOS_LOG", "mos::home::warden::server::requests=trace"),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    let prelude = r#"
        cd $MOSIX_ROOT; : >>$MOS_LOG_FILE
        export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
        asked() { grep -c "asks: $1" $MOS_LOG_FILE; }
    "#;
    let options = ["-n", "2", "--no-balance"];
    with_all(&variables, &options, &format!("{prelude}{script}"));
}

/// Each `mkdir` needs a recovery point, after which the next read must save the file offset again.
#[test]
fn only_a_file_that_was_opened_at_home_needs_a_search_for_sharers() {
    with_request_log(
        r#"
        echo 0123456789 >data
        cat >job.py <<'END'
import os, sys
fd = os.open("data", os.O_RDONLY)
os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
if sys.argv[1] == "remotely":
    fd = os.open("data", os.O_RDONLY)
for digit in b"0123456789":
    os.mkdir(f"{sys.argv[1]}{digit}")
    assert os.read(fd, 1)[0] == digit
assert os.open("/proc/self/whereami", os.O_CREAT) == 2
END
        mosrun -L --survive $(python) -S job.py remotely || fail "status $?"
        [ $(asked IsSoleOwner) = 0 ] || fail "$(asked IsSoleOwner) searches"
        mosrun -L --survive $(python) -S job.py at-home || fail "status $?"
        [ $(asked IsSoleOwner) -gt 0 ] || fail "no search"
        "#,
    );
}

/// Each sleep ends the validity of the manifest.
#[test]
fn imports_do_not_repeat_the_search_for_locks() {
    with_request_log(
        r#"
        cat >job.py <<'END'
import os, time
os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
os.mkdir("effect")
for _ in range(100):
    time.sleep(0.001)
    open(os.__file__, "rb").close()
assert os.open("/proc/self/whereami", os.O_CREAT) == 2
END
        mosrun -L --no-survive $(python) -S job.py || fail "status $?"
        [ $(asked IsUnlocked) -le 2 ] || fail "$(asked IsUnlocked) searches"
        "#,
    );
}

/// The warden reads the children of only one thread of such an ancestor.
#[test]
fn an_orphan_is_found_below_a_subreaper_with_threads() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT
        cat >reaper.py <<'END'
import ctypes, subprocess, sys, threading
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
threading.Thread(target=subprocess.run, args=[["sh", "-c", "mosrun sh job; :"]]).start()
END
        mkfifo end
        echo '(sleep 300 & echo $! >pid); mv pid orphan; read _ <end; kill $(cat orphan)' >job
        $(python) reaper.py & reaper=$!
        until_ok test -s orphan
        grep -qw "PPid:.$reaper" /proc/$(cat orphan)/status || fail "it has another parent"
        until_ok known $(cat orphan)
        echo >end; wait $reaper
        "#,
    );
}
