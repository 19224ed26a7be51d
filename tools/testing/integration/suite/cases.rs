//! Scenarios that repeat a user's steps as shell scripts. The scripts are in
//! `tools/testing/integration/cases`, where `preamble.sh` explains how to write one.
//!
//! Each script is a test: `lost-majority.sh` runs with
//! `cargo test --test suite lost_majority -- --ignored`. It has its own network namespace, so that
//! all cases can use etcd's ports.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{Program, etcdctl_path, has_namespaces, ignore, only_urd};

/// Seconds after which a case counts as hanging.
const TIMEOUT: &str = "480";
/// Exit code of a case that cannot run on this machine. Errors of bash and grep have the code 2.
const UNTRIED: i32 = 77;

/// Defines a module for each topic, with a test for each of its cases.
macro_rules! cases {
    ($($topic:ident { $($case:ident,)+ })+) => {
        /// The topic and name of every case.
        pub(crate) const ALL: &[(&str, &str)] = &[$($((stringify!($topic), stringify!($case)),)+)+];

        $(mod $topic {
            $(#[test]
            #[ignore = "needs root and the programs that ./test.sh installs"]
            fn $case() {
                super::run(stringify!($case));
            })+
        })+
    };
}

cases! {
    alerts {
        alerts_and_a_healthy_cluster,
        alerts_and_a_slow_disk,
        alerts_and_a_slow_network,
        alerts_and_an_old_archive,
        alerts_and_damage,
        alerts_and_descriptors,
        alerts_and_elections,
        alerts_and_failed_requests,
        alerts_and_lag,
        alerts_and_missing_targets,
        alerts_and_the_audit_log,
    }
    api {
        gateway_takes_null,
        large_answer_to_go_client,
        lease_outlasts_a_slow_start,
        leases_without_checkpoints,
        port_for_probes_takes_no_writes,
        reflection,
        requests_with_a_half_close,
        transactions_nest_as_in_etcd,
        web_pages,
    }
    archive {
        archive_and_a_wrong_clock,
        archive_directory_holds_histories,
        archive_of_a_follower,
        archive_with_a_dead_end,
        archive_without_a_file,
        bucket_holds_histories,
        bucket_in_cold_storage,
        bucket_stays_restorable,
        bucket,
        compacted_mistake,
        empty_member_beside_its_archive,
    }
    auth {
        root_password_at_the_first_start,
        root_password_in_a_cluster,
    }
    benchmark {
        benchmark_follows_the_leader,
        benchmark_outlives_its_tokens,
        benchmark_stays_within_its_prefix,
    }
    carrier {
        carrier_alone,
        carrier_behind_a_nat,
        carrier_obeys_only_root,
        carrier,
        carriers_on_older_copies,
        member_misses_a_revert,
        reverted_member_leads,
        takeover_on_older_copies,
    }
    config {
        configuration_file_of_older_sample,
        flags_that_etcd_ignores,
        max_request_bytes_of_32_mib,
        restart_with_other_first_flags,
        variables_that_kubernetes_sets,
        version_for_scripts,
    }
    data_directory {
        backup_is_refreshed_in_place,
        cluster_of_an_earlier_release,
        copy_of_a_running_member,
        copy_of_the_db_file,
        file_of_another_user,
        first_start_survives_kills,
        member_is_the_whole_state,
        move_survives_kills,
        snap_and_wal_are_the_member,
        socket_in_the_data_directory,
        states_of_an_earlier_release,
    }
    disk {
        checkpoints_that_hang,
        device_that_reads_nothing,
        each_file_system_is_frozen,
        member_with_a_frozen_disk,
        member_with_a_stalled_device,
        new_member_beside_a_full_volume,
        reserved_space_is_refused,
        snapshot_that_does_not_fit,
        volume_full_of_own_data,
    }
    doctor {
        doctor_and_client_urls,
        doctor_and_disks,
        doctor_and_histories,
        doctor_and_lost_members,
        doctor_and_space,
        doctor_and_standbys,
        doctor_and_startup,
        doctor_and_the_network,
        doctor_and_the_setup,
        doctor_and_tokens,
        du_accounts_for_the_quota,
        du_and_top,
    }
    limits {
        clients_leave_descriptors,
        costly_transactions,
        each_request_is_bounded,
        unread_ranges_hold_little,
    }
    membership {
        arbiter_and_serving_learner,
        different_numbers_of_shards,
        leader_that_is_gone,
        log_is_offered_after_restarts,
        low_version_under_the_last_release,
        members_with_equal_flags,
        new_member_in_a_snapshot,
        removed_member_ends_well,
        restarted_member_catches_up,
        scale_needs_its_lock,
        two_of_three_members,
    }
    monitoring {
        console_without_a_majority,
        journal_has_priorities,
        log_levels,
        log_names_timed_out_requests,
        metrics_and_names,
        metrics_address_takes_no_writes,
        metrics_that_alerts_need,
        probes_during_a_start,
    }
    network {
        any_address_and_keepalive,
        bootstrap_behind_nat,
        firewall_drops_new_connections,
        late_founder_after_moves,
        member_with_a_dead_resolver,
        members_connect_from_their_address,
        peers_behind_a_forward_proxy,
        peers_behind_http_proxies,
    }
    packaging {
        helm_chart,
        release,
    }
    proxy {
        proxies_listen_at_ipv4,
        proxy_advertises_a_reachable_address,
        proxy_follows_the_members,
        proxy_reloads_its_certificate,
    }
    recovery {
        copy_from_before_the_growth,
        copy_has_the_only_write,
        drill_beside_a_sole_member,
        force_new_cluster_without_data,
        grown_cluster_without_its_first_volume,
        late_member_needs_a_proof,
        leftover_force_new_cluster,
        majority_without_its_volumes,
        forced_copy_beside_its_cluster,
        forcing_beside_a_grown_cluster,
        former_members_return,
        lost_disk_loses_no_write,
        lost_majority,
        majority_on_older_copies,
        member_moves_or_is_cloned,
        mistaken_recovery_is_undone,
        outvoted_member,
        pair_loses_a_disk,
        rejoin_in_every_state,
        survivor_of_a_wiped_majority,
    }
    power_cuts {
        power_cut_in_a_bootstrap,
        power_cut_in_a_first_start,
        power_cut_in_a_join,
        power_cut_in_a_layout_upgrade,
        power_cut_in_a_restore,
        power_cut_in_a_switch,
        power_cut_in_an_automatic_restore,
    }
    remedies {
        remedies_for_a_restore,
        remedies_for_a_revert,
        remedies_for_a_takeover,
        remedies_for_damage,
        remedies_for_discovery,
        remedies_for_earlier_layouts,
        remedies_for_locks,
        remedies_for_membership,
        remedies_for_mixed_files,
    }
    repair {
        initial_corrupt_check,
        lost_end_of_the_log,
        repair_without_space,
        scrub_finds_other_keys,
        scrub_of_a_cluster,
    }
    restore {
        first_start_restores,
        history_in_a_snapshot,
        history_of_a_standby,
        leftover_restore_target,
        locks_after_a_switch_from_urd,
        restore_beside_a_grown_cluster,
        restore_beside_its_former_cluster,
        restore_is_repeated,
        restore_of_a_crashed_member,
        restore_takes_no_more_space,
        restores_by_etcd_form_one_timeline,
        restores_form_one_timeline,
        standby_of_a_crashed_source,
        standby_of_a_recovered_source,
        standby_of_a_replaced_etcd,
        standby_of_a_restored_etcd,
        standby_whose_followers_lack_room,
        standby_without_room_for_a_new_copy,
        switch_during_an_upgrade,
        survivor_was_a_cut_off_leader,
        watch_across_a_forced_cluster,
        watch_across_a_restore,
    }
    system {
        container_without_io_uring,
        locked_memory_of_64_kib,
        repeated_sigterm,
        shared_cpus_are_not_pinned,
        small_machine,
        sys_is_missing_or_shows_a_partition,
        systemd_type_notify,
    }
    takeover {
        data_directory_of_etcd,
        each_etcd_by_carrier,
        each_etcd_in_place,
        each_etcd_live,
        joining_etcd,
        takeover_member_by_member,
        takeover_needs_the_release,
        takeover_of_a_lagging_member,
        takeover_of_a_restore,
        takeover_of_differing_members,
        takeover_of_healthy_members,
        takeover_of_one_member,
        takeover_under_kills,
        takeover_within_the_quota,
    }
    tls {
        certificate_shapes,
        certificates_forbid_plain_text,
        certificates_of_s3_servers,
        expired_certificate,
        revoked_peer_is_cut_off,
        trusted_certificates,
    }
    tools {
        advice_of_revert,
        closed_pipes,
        empty_input_changes_nothing,
        etcdutl_and_etcdctl_by_name,
        program_ends_with_its_lock,
        runbooks_for_etcdctl,
        snapshot_has_acknowledged_writes,
        urdctl_leaves_a_paused_member,
        values_that_shells_and_files_bring,
        watch_resumes_after_its_progress,
    }
    v2 {
        v2_at_a_lagging_member,
        v2_needs_root,
        v2_refresh_and_wait,
    }
}

#[test]
fn every_script_is_listed_once() {
    let found: Vec<String> = scripts().map(|script| test_name(&script)).collect();
    for name in &found {
        let count = ALL.iter().filter(|(_, case)| case == name).count();
        assert_eq!(count, 1, "list {name} once in {}", file!());
    }
    for (_, case) in ALL {
        let count = found.iter().filter(|name| name == case).count();
        assert_eq!(count, 1, "{case} needs one script in tests/cases");
    }
}

fn scripts() -> impl Iterator<Item = PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("cases");
    let entries = std::fs::read_dir(folder).expect("the folder of the cases");
    let paths = entries.map(|entry| entry.expect("a file of the repository").path());
    paths.filter(|path| {
        path.extension() == Some("sh".as_ref()) && !test_name(path).ends_with("preamble")
    })
}

fn test_name(script: &Path) -> String {
    script.file_stem().unwrap_or_default().to_string_lossy().to_lowercase().replace('-', "_")
}

/// Runs a case. Panics with its output if it fails.
fn run(name: &str) {
    if only_urd("some cases need more than etcd 3.4") || !has_namespaces() {
        return;
    }
    // Fails with installation advice if etcdctl is missing.
    etcdctl_path();
    let case = scripts().find(|script| test_name(script) == name).expect("the case has a script");
    // Checking every power cut takes thousands of starts.
    let timeout = if std::env::var_os("CUTS").is_some() { "2h" } else { TIMEOUT };
    let output = Command::new("unshare")
        .args(["--net", "timeout", timeout, "bash"])
        .arg(case)
        .env("URD", Program::Subject.path())
        .env("URD_LAST_RELEASE", Program::LastRelease.path())
        .envs(std::env::var_os("URD_TEST_IO").map(|io| ("ETCD_IO", io)))
        .output()
        .expect("run unshare (util-linux)");
    let printed = [output.stderr, output.stdout].concat();
    let printed = String::from_utf8_lossy(&printed);
    match output.status.code() {
        Some(0) => {}
        Some(UNTRIED) => ignore(printed.lines().last().unwrap_or_default()),
        _ => panic!("{}: {printed}", output.status),
    }
}
