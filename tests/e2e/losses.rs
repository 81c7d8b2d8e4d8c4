//! Processes that are killed on their remote node.

use crate::support::{scripts, source};

#[test]
fn the_cause_is_reported_and_pools_fail() {
    scripts::with(
        ("data", &source("losses").to_string_lossy()),
        &["-n", "2", "--no-balance"],
        include_str!("../data/losses/pools.sh"),
    );
}

fn run(name: &str, nodes: &str, variables: &[(&str, &str)]) {
    let data = source("losses");
    let script = format!("data={data:?}; . $data/common.sh; . $data/{name}.sh");
    scripts::with_all(variables, &["-n", nodes, "--no-balance"], &script);
}

#[test]
fn a_loss_is_reported_on_the_original_standard_error() {
    run("reports", "2", &[]);
}

#[test]
fn a_shell_never_takes_incomplete_output_for_complete() {
    run("pipelines", "2", &[]);
}

#[test]
fn no_intermediate_process_hides_a_loss() {
    let data = source("losses");
    let script = format!("data={data:?}; . $data/common.sh; . $data/wrappers.sh");
    scripts::for_all_users(2, &script);
}

#[test]
fn a_program_may_handle_the_loss_of_its_child() {
    run("handled", "2", &[]);
}

#[test]
fn the_workers_of_a_lost_executor_end() {
    run("owners", "3", &[]);
}

#[test]
fn a_pool_may_notice_a_loss_while_it_is_terminated() {
    run("terminated", "2", &[]);
}

#[test]
fn a_stuck_job_ends_and_one_that_waits_for_input_does_not() {
    run("stuck", "3", &[("MOS_NETWORK_TIMEOUT", "9")]);
}

#[test]
fn a_job_that_could_continue_gets_only_a_warning() {
    run("patient", "2", &[("MOS_NETWORK_TIMEOUT", "9")]);
}

#[test]
fn a_lost_recipe_leaves_no_target() {
    run("recipes", "2", &[]);
}

#[test]
fn make_may_not_ignore_a_lost_recipe() {
    run("ignored", "3", &[]);
}

#[test]
fn a_lost_build_leaves_no_target_that_seems_up_to_date() {
    run("builds", "2", &[]);
}

#[test]
fn data_that_the_job_has_mapped_is_not_undone() {
    run("mappers", "2", &[]);
}

#[test]
fn data_that_the_job_has_read_is_not_undone() {
    run("followers", "2", &[]);
}

#[test]
fn output_repeats_only_on_the_users_terminal() {
    run("terminals", "2", &[]);
}

#[test]
fn a_return_that_keeps_failing_ends_with_its_cause() {
    run("unreturnable", "2", &[("MOS_NETWORK_TIMEOUT", "9")]);
}

#[test]
fn pools_fail_without_interception_too() {
    run("no_intercept", "2", &[]);
}

#[test]
fn many_losses_on_a_node_share_a_message_that_names_their_files() {
    run("crowd", "2", &[]);
}
