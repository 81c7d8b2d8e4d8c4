//! Direct reads from a distributed filesystem, whose times are in whole seconds.

use crate::support::fixtures::storage;

/// Home and the other machine cache no metadata, so that a native run sees each change at once.
const SCRIPT: &str = r#"
    mkdir master chunks disk; echo 'MFSM NEW' | tr -d '\n' >master/metadata.mfs
    # A chunk server may not use a loopback address.
    ip address add 10.83.0.1/32 dev lo
    echo '* / rw,alldirs,maproot=0' >exports; echo $PWD/disk >disks
    configure() { printf '%s\n' WORKING_USER=root WORKING_GROUP=root NICE_LEVEL=0 "$@"; }
    configure DATA_PATH=$PWD/master EXPORTS_FILENAME=$PWD/exports >master.cfg
    configure DATA_PATH=$PWD/chunks HDD_CONF_FILENAME=$PWD/disks MASTER_HOST=10.83.0.1 >chunks.cfg
    mfsmaster -f -c master.cfg >master.log 2>&1 & daemons="$! $daemons"
    until_ok bash -c ': </dev/tcp/10.83.0.1/9421'
    mfschunkserver -f -c chunks.cfg >chunks.log 2>&1 & daemons="$! $daemons"

    client() { exec mfsmount -f -H 10.83.0.1 -o nonempty$options $1; }
    options=,mfsattrcacheto=0,mfsdirentrycacheto=0; attach other; attach_home
    options=; attach shared; server=$daemon
    has_space() { [ $(stat -fc %a other) -gt 0 ]; }; until_ok has_space
    at_home $python $job install 0 || fail install
    until_ok is_settled
    calibrate

    check_direct_reads
    check_upgrades
    check_writes
    at_home sh -c 'for file in large mapped; do cp $file new; mv new $file; done'
    until_ok is_settled
    check_stopped large mapped
"#;

#[test]
fn servers_read_data_and_software_through_their_own_clients() {
    storage::run(&["mfsmaster", "mfschunkserver", "mfsmount"], SCRIPT);
}
