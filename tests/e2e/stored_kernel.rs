//! Jupyter kernels that earlier releases have installed.

use crate::support::{scripts, source};

/// Starts the sample as Jupyter would, with its paths relocated and a substitute for ipykernel.
const SCRIPT: &str = r#"
cd $MOSIX_ROOT; export XDG_CACHE_HOME=$PWD/cache
cat >ipykernel_launcher.py <<'END'
import os, sys
os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
print(*sys.argv[1:], os.cpu_count(), os.open("/proc/self/whereami", os.O_CREAT))
END
cat >start.py <<'END'
import json, os, sys
text = open(os.environ["SAMPLE"]).read()
for old, new in {
    "/home/ada/.local/bin/mos": "mos",
    "/home/ada/project/.venv/bin/python": sys.executable,
    "/home/ada/node": os.environ.pop("MOSIX_ROOT"),
    "{connection_file}": "connection.json",
}.items():
    text = text.replace(old, new)
kernel = json.loads(text)
os.execvpe(kernel["argv"][0], kernel["argv"], {**os.environ, **kernel["env"]})
END
expected="-f connection.json $(mos nproc) 2"
got=$(python3 start.py) && [ "$got" = "$expected" ] || fail "$got, not $expected"
"#;

#[test]
fn a_kernel_of_097d6fa3_uses_the_cluster() {
    let sample = source("stored/kernel.json");
    let options = ["-n", "3", "--no-balance", "--cpus", "0"];
    scripts::with(("SAMPLE", sample.to_str().unwrap()), &options, SCRIPT);
}
