//! Name services, login shells, the init script and `mosctl doctor`. The scripts are in `tests/data/sites`.

use crate::support::{scripts, source};

/// A script in which `$conf` is the directory of the sample files.
fn script(name: &str) -> String {
    let text = std::fs::read_to_string(source(&format!("sites/{name}.sh"))).unwrap();
    format!("conf='{}'\n{text}", source("../../conf").display())
}

#[test]
fn users_and_groups_come_from_the_name_service() {
    scripts::for_all_users(1, &script("user_names"));
}

#[test]
fn a_nodes_own_name_may_resolve_to_loopback() {
    scripts::playground(1, &script("own_name"));
}

#[test]
fn sssds_cache_keeps_no_process_at_home() {
    scripts::as_root(2, &script("sssd_cache"));
}

#[test]
fn a_login_shell_allows_shared_memory_and_logs_out() {
    scripts::playground(1, &script("login"));
}

#[test]
fn the_init_script_sends_guests_home_before_a_reboot() {
    scripts::playground(2, &script("init_reboot"));
}

#[test]
fn doctor_checks_the_configuration_of_every_node() {
    scripts::playground(2, &script("doctor"));
}
