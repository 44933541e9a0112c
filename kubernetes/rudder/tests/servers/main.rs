//! `rudder` as a program on test machines. Each case gets fresh ones; arguments select cases by parts of their names.

#![cfg_attr(not(feature = "embedded-store"), allow(dead_code, reason = "most cases need the store"))]

mod automation;
#[cfg(feature = "embedded-store")]
mod backups;
mod clock;
mod cluster;
mod config;
#[cfg(feature = "embedded-store")]
mod console;
mod credentials;
#[cfg(feature = "embedded-store")]
mod database;
#[cfg(feature = "embedded-store")]
mod dev;
mod doctor;
mod failover;
mod families;
mod first_start;
#[cfg(feature = "embedded-store")]
mod former_servers;
mod guide;
mod identity;
mod ingress;
mod lifecycle;
mod machines;
mod manager;
mod membership;
mod monitoring;
#[cfg(feature = "embedded-store")]
mod notifications;
#[cfg(feature = "embedded-store")]
mod operators;
#[cfg(feature = "embedded-store")]
mod releases;
mod settings;
mod starts;
mod status;
mod traffic;
mod unattended;
mod upgrade;
#[cfg(feature = "embedded-store")]
mod volume_backups;
#[cfg(feature = "embedded-store")]
mod volume_images;
#[cfg(feature = "embedded-store")]
mod volume_rollbacks;
#[cfg(feature = "embedded-store")]
mod volume_sets;
#[cfg(feature = "embedded-store")]
mod volumes;
mod why;
mod workers;

use std::process::{Command, ExitCode};

use testkit::{Rudder, cases, etcd};

const PROGRAM: &str = env!("CARGO_BIN_EXE_rudder");

/// The longest cases come first, so that the run does not end with one of them alone.
fn main() -> ExitCode {
    #[cfg(feature = "embedded-store")]
    if std::env::args().nth(1).as_deref() == Some(operators::FLAG) {
        return operators::main();
    }
    let mut all = Vec::new();
    #[cfg(feature = "embedded-store")]
    {
        // Within one release it has nothing to migrate.
        if std::env::var_os(upgrade::PREVIOUS_VARIABLE).is_some() {
            all.extend(testkit::scenarios![PROGRAM; upgrade::volumes::the_data_of_the_previous_release_is_kept]);
        }
        all.extend(cases![async lifecycle::an_installation_goes_from_start_to_reset]);
        all.extend(testkit::scenarios![PROGRAM;
            credentials::rotation::keys_are_rotated_without_a_failed_request,
            membership::servers_join_leave_and_are_replaced,
            automation::one_file_makes_a_cluster_that_survives_a_power_cut,
            failover::the_control_plane_survives_the_loss_of_its_leader,
            status::status_and_doctor_follow_a_cluster_through_its_faults,
            first_start::a_node_starts_on_other_systems_and_says_what_fails,
            traffic::workers_pods_and_the_virtual_ip_leave_a_lost_server,
            traffic::addresses::pool_addresses_move_and_dns_settings_reach_workers,
            traffic::addresses::the_pool_skips_the_virtual_ip_and_survives_its_leader,
            traffic::pods_do_not_notice_that_rudder_is_away,
            traffic::machine_loss::a_site_heals_after_a_power_cut_and_outlives_the_majority,
            volume_backups::a_claim_is_backed_up_moved_and_restored_on_a_new_machine,
            volume_images::an_image_has_its_size_and_is_backed_up_moved_and_undeleted,
            volume_rollbacks::a_claim_keeps_its_present_data,
            backups::one_server_has_history_undelete_and_restore,
            backups::a_restore_keeps_volumes_and_undelete_follows_it,
            backups::a_lost_cluster_returns_from_s3_and_its_worker_follows,
            backups::guides::a_cluster_is_rolled_back_and_then_lost,
            backups::replacement::only_a_replacement_stops_the_former_server,
            backups::replacement::a_hung_directory_hides_no_replacement_in_the_bucket,
            volume_sets::the_claims_of_one_pod_are_copied_and_restored_together,
            volume_backups::lost_copies_are_noticed_and_made_again,
            unattended::machines_form_one_cluster_in_any_order_and_no_second_one,
            automation::a_reinstalled_first_server_joins_with_the_same_file,
            automation::two_servers_swap_addresses_while_the_third_has_the_newest_log,
            membership::a_lost_majority_is_recovered,
            former_servers::only_a_replacement_stops_a_serving_majority,
            former_servers::a_rollback_without_flags_leaves_one_cluster,
            former_servers::a_server_that_was_not_saved_is_asked_all_the_same,
            membership::servers_share_an_external_store,
            identity::copies_and_removed_servers_leave_the_cluster_alone,
            identity::an_only_server_takes_no_other_keys_or_store,
            identity::an_only_server_waits_for_its_disk_and_moves_with_it,
            identity::a_possible_clone_leaves_the_backups_alone,
            upgrade::a_cluster_is_upgraded_and_grows_with_its_pods_running,
            upgrade::old_servers_keep_what_an_upgraded_one_has_stored,
            upgrade::skew::only_a_stopped_cluster_skips_a_release,
            releases::data_and_backups_of_earlier_releases_open,
            why::each_fault_is_explained,
            notifications::each_problem_is_told_once_through_a_refusal_and_a_new_leader,
            ingress::an_ingress_is_served_through_updates_and_restarts,
            console::the_console_shows_a_cluster_within_the_users_permissions,
            console::the_console_stays_current_and_keeps_its_place,
            config::disable::built_ins_are_turned_off_and_on,
            volumes::a_claim_that_fills_the_disk_stops_only_its_own_pods,
            volumes::the_trash_is_emptied_before_a_pod_is_evicted,
            unattended::a_chosen_token_is_revoked_like_any_other,
            config::file::files_describe_a_server_and_a_worker,
            config::http_proxy::only_pulls_from_outside_use_the_proxy,
            config::manifests::manifests_are_kept_applied,
            config::other_runtime::a_node_keeps_its_runtime_while_pods_run,
            config::other_runtime::the_record_of_the_runtime_locks_nobody_out,
            config::registries::mirrors_get_only_their_own_credentials,
            credentials::encryption::secrets_are_encrypted_and_their_keys_are_never_replaced_silently,
            credentials::external_store::keys_of_an_external_store_reach_only_its_servers_and_outlive_a_reset,
            families::pods_and_services_have_both_families,
            families::servers_and_a_worker_need_no_ipv4,
            starts::a_server_starts_without_cluster_info_free_space_or_a_right_clock,
            workers::a_worker_joins_an_untidy_cluster_and_moves,
            machines::a_worker_returns_after_each_fault,
            status::status_shows_failing_backups_and_a_full_store,
            monitoring::every_component_has_its_metrics,
            doctor::each_planted_fault_is_found_before_the_start,
            ingress::the_class_is_not_the_default_beside_another_controller,
            volume_images::a_raw_device_grows_while_a_pod_has_it,
            volumes::a_reset_deletes_only_rudders_volumes,
        ]);
        all.extend(cases![async
            dev::a_copy_from_a_backup_is_cut_off_from_the_original,
            dev::twenty_run_side_by_side_and_remove_only_their_users_abandoned_directories,
            dev::workloads_complete_and_nothing_is_left_behind,
        ]);
    }
    all.extend(cases![async
        cluster::a_deployment_serves_through_an_update_and_a_kill,
        manager::the_controller_manager_runs_with_kubeadms_flags,
        settings::the_api_server_treats_its_peers_as_upstream_does,
    ]);
    testkit::runner::main(&all)
}

/// Starts `rudder` with its defaults on the case's own machine. A build without a store needs [`etcd::start`] first.
fn start_rudder() -> Rudder {
    let mut command = Command::new(PROGRAM);
    if !cfg!(feature = "embedded-store") {
        command.args(["--etcd-servers", etcd::URL]);
    }
    Rudder::start(&mut command)
}
