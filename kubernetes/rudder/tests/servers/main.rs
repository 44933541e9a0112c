//! Clusters of several machines. Each scenario runs on fresh machines; arguments select scenarios by parts of their names.

#[allow(dead_code, reason = "each scenario uses a part")]
mod harness;
#[allow(dead_code, reason = "the cluster test uses the rest")]
#[path = "../cluster/workloads.rs"]
mod workloads;

mod backups;
mod config;
mod console;
mod credentials;
mod doctor;
mod failover;
mod families;
mod ingress;
mod machines;
mod membership;
mod monitoring;
mod status;
mod traffic;
mod upgrade;
mod why;

fn main() -> std::process::ExitCode {
    harness::main(&scenarios! {
        backups::one_server_has_history_undelete_and_restore,
        backups::a_lost_cluster_returns_from_s3_and_its_worker_follows,
        config::disable::built_ins_are_turned_off_and_on,
        config::file::files_describe_a_server_and_a_worker,
        config::manifests::manifests_are_kept_applied,
        config::registries::mirrors_get_only_their_own_credentials,
        console::the_console_shows_a_cluster_within_the_users_permissions,
        credentials::encryption::secrets_are_encrypted_and_their_keys_are_never_replaced_silently,
        credentials::external_store::keys_of_an_external_store_reach_only_its_servers_and_outlive_a_reset,
        credentials::rotation::keys_are_rotated_without_a_failed_request,
        doctor::each_planted_fault_is_found_before_the_start,
        failover::the_control_plane_survives_the_loss_of_its_leader,
        families::pods_and_services_have_both_families,
        families::servers_and_a_worker_need_no_ipv4,
        ingress::an_ingress_is_served_through_updates_and_restarts,
        ingress::the_class_is_not_the_default_beside_another_controller,
        machines::a_worker_returns_after_each_fault,
        status::status_and_doctor_follow_a_cluster_through_its_faults,
        status::status_shows_failing_backups_and_a_full_store,
        monitoring::every_component_has_its_metrics,
        traffic::addresses::pool_addresses_move_and_dns_settings_reach_workers,
        traffic::addresses::the_pool_skips_the_virtual_ip_and_survives_its_leader,
        traffic::pods_do_not_notice_that_rudder_is_away,
        traffic::workers_pods_and_the_virtual_ip_leave_a_lost_server,
        membership::servers_join_leave_and_are_replaced,
        membership::a_lost_majority_is_recovered,
        membership::servers_share_an_external_store,
        upgrade::a_cluster_is_upgraded_and_grows_with_its_pods_running,
        why::each_fault_is_explained,
    })
}
