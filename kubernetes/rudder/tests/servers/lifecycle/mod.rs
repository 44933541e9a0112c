//! The lifecycle of an installation with the embedded store: start, join, upgrade, new addresses, new keys, reset.

mod access;
mod command_line;
mod commands;
mod reset;
mod start;
mod worker;

use self::worker::Worker;
use crate::start_rudder;

pub async fn an_installation_goes_from_start_to_reset() {
    let mut worker = Worker::new();
    start::impossible_flags_are_refused();
    let rudder = start::systemd_is_notified();
    start::a_second_process_is_refused(&rudder.client()).await;
    start::controllers_and_scheduler_hold_long_leases(&rudder.client()).await;
    command_line::the_version_is_the_same_everywhere(&rudder.client()).await;
    command_line::the_first_line_says_when_root_is_needed();
    command_line::bash_completes_commands_and_flags();
    command_line::a_users_kubeconfig_has_only_what_is_bound(&rudder.client()).await;
    access::identities_have_least_privilege(&rudder.client()).await;
    worker.joins(&rudder.client()).await;
    worker.serves_pods(&rudder.client()).await;
    worker.changes_its_address(&rudder.client()).await;
    access::let_workers_list_pods(&rudder.client()).await;
    access::lock_the_administrator_out(&rudder.client()).await;
    worker.stop().await;
    rudder.stop();

    let rudder = start_rudder();
    start::the_ranges_are_remembered(&rudder.client()).await;
    access::a_start_revokes_the_permissions_of_earlier_releases(&rudder.client()).await;
    worker.start("https://10.88.0.1:6443").await;
    let server = start::a_new_address_is_followed().await;
    worker.follows_the_server(&rudder.client(), &server).await;

    let rudder = access::new_keys_revoke_old_credentials(rudder, &mut worker, &server).await;
    reset::only_rudders_files_are_removed(rudder).await;
    worker.resets().await;
    start::another_authority_on_the_same_store_is_refused();
}
