//! A job's leases neither send it home for a command, nor make its own nonblocking opens fail.

use crate::support::scripts;

#[test]
fn a_jobs_commands_overwrite_the_files_that_it_maps() {
    // A root mosd would hide the leases from nonblocking opens.
    let script = r#"
        needs tar truncate
        dir=$(mktemp -d); trap 'rm -rf $dir' EXIT; cd $dir
        cp "$source" job.py; mkdir dir; printf new >data; tar cf archive data; chmod -R a+rwX .
        user= python=$(python)
        if [ "$(id -u)" = 0 ]; then
            python=/usr/bin/python3; needs setpriv $python
            user="setpriv --reuid 65534 --regid 65534 --clear-groups"
        fi
        $user env -i PATH=$PATH HOME=$dir mos playground -n 2 --no-balance -- sh -ec '
            mosrun $0 -S job.py plain
            mosrun --survive $0 -S job.py protected
            mosrun --no-intercept $0 -S job.py --no-intercept' $python || fail "status $?"
    "#;
    let source = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/files/own_writers.py"
    );
    scripts::for_all_users(1, &format!("source='{source}'{script}"));
}
