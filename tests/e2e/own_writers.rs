//! A job's leases neither send it home for a command, nor make nonblocking opens fail.

use crate::support::{scripts, source};

const PRELUDE: &str = r#"
needs tar truncate
dir=$(mktemp -d); trap 'rm -rf $dir' EXIT; cd $dir
mkdir dir; printf new >data; tar cf archive data
user= python=$(python)
if [ "$(id -u)" = 0 ]; then
    python=/usr/bin/python3; needs setpriv $python
    user="setpriv --reuid 65534 --regid 65534 --clear-groups"
fi
"#;

/// A root mosd would hide the leases from nonblocking opens. In `commands`, `$0` is Python.
fn as_user(commands: &str) -> String {
    format!(
        r#"chmod -R a+rwX .
        $user env -i PATH=$PATH HOME=$dir mos playground -n 2 --no-balance -- sh -ec '{commands}' $python ||
            fail "status $?""#
    )
}

#[test]
fn a_jobs_commands_overwrite_the_files_that_it_maps() {
    let commands = "
        mosrun $0 -S job.py plain
        mosrun --survive $0 -S job.py protected
        mosrun --no-intercept $0 -S job.py --no-intercept";
    let source = source("files/own_writers.py");
    let job = format!("cp {source:?} job.py; {}", as_user(commands));
    scripts::for_all_users(1, &format!("{PRELUDE}{job}"));
}

#[test]
fn other_programs_overwrite_a_mapped_file_and_no_copy_is_stale() {
    let source = source("files/other_writers.py");
    let job = format!("cp {source:?} job.py; {}", as_user("$0 -S job.py"));
    scripts::for_all_users(1, &format!("{PRELUDE}{job}"));
}
