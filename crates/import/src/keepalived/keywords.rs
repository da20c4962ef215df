//! The keywords of keepalived up to 2.4 that are not converted, each with the reason.

use crate::notes::Notes;

use super::syntax::Statement;

/// They only tune keepalived itself, or do what vipd does anyway.
const NOT_NEEDED: &str = "accept check_unicast_src child_wait_time config_save_dir data_use_instance \
    debug default_interface disable_local_igmp dynamic_interfaces enable_script_security \
    fifo_write_vrrp_states_on_reload garp_group global_tracking higher_prio_send_advert include_check \
    init_fail instance iproute_etc_dir iproute_usr_dir kernel_rx_buf_size linkbeat_interfaces \
    linkbeat_use_polling log_unknown_vrids lower_prio_no_advert max_auto_priority \
    min_auto_priority_delay namespace_with_ipsets native_ipv6 old_unicast_checksum promote_secondaries \
    random_seed router_id skip_check_adv_addr smtp_connect_timeout smtp_helo_name \
    shutdown_script_timeout startup_script_timeout snmp_socket dbus_service_name \
    thread_timer_expired tmp_config_directory track_group track_src_ip umask unicast_fault_no_peer \
    use_pid_dir use_symlink_paths v3_checksum_as_v2 vmac_addr_prefix vmac_garp_intvl vmac_prefix \
    vmac_xmit_base vrrp_check_unicast_src vrrp_cpu_affinity vrrp_gna_interval \
    vrrp_higher_prio_send_advert vrrp_ipsets vrrp_iptables vrrp_lower_prio_no_advert vrrp_min_garp \
    vrrp_no_swap vrrp_priority vrrp_process_name vrrp_rt_priority vrrp_skip_check_adv_addr \
    vrrp_vmac_garp_intvl no_checker_emails rs_init_notifies smtp_alert_checker \
    dbus_no_interface_name json_file_location json_version no_virtual_ipaddress owner_ignore_adverts \
    snmp_rs_stats_update_interval snmp_vs_stats_update_interval state_file_location \
    stats_file_location timer_expired_backup vrrp_owner_ignore_adverts";
/// The same for all keywords that begin with one of these. LVS stays with keepalived.
const NOT_NEEDED_PREFIXES: &str = "bfd_cpu bfd_no bfd_pr bfd_r checker_ garp_ lvs_ nftables process_ \
    reload_ vrrp_garp_ vrrp_netlink vrrp_rlimit_ vrrp_rx_bufs_";

/// Keywords with what vipd does instead.
const CHANGED: [(&str, &str); 7] = [
    (
        "down_timer_adverts vrrp_down_timer_adverts",
        "vipd takes over after three missing adverts, and its lease lasts as long as those",
    ),
    ("interface_up_down_delays", "vipd reacts to a link at once. `start-delay` makes it wait"),
    (
        "dont_track_primary",
        "vipd always watches the interface. A host whose interface has no link gives up the \
         addresses, because clients cannot reach them there",
    ),
    (
        "use_ipvlan use_vmac_addr",
        "vipd gives these addresses the MAC address of the host that serves, and announces every move",
    ),
    (
        "notify_priority_changes vrrp_notify_priority_changes",
        "vipd calls notify scripts only when the state changes",
    ),
    ("vrf", "vipd uses the VRF of the interface"),
    (
        "vrrp_delay_after_boot",
        "vipd does not wait for this time. Give each group a `start-delay` instead",
    ),
];

/// Keywords with what to use instead.
const LEFT_OUT: [(&str, &str); 9] = [
    (
        "auth_hmac",
        "vipd does not sign its adverts, so keepalived would drop them, and both would serve the \
         address. First remove this block on all hosts, and import again",
    ),
    (
        "static_ipaddress static_routes static_rules",
        "vipd manages only what moves. Put this into the network configuration of the host",
    ),
    (
        "enable_traps enable_dbus enable_snmp_vrrp enable_snmp_keepalived enable_snmp_rfc \
         enable_snmp_rfcv2 enable_snmp_rfcv3 enable_snmp_checker",
        "vipd has neither SNMP nor D-Bus. Use its metrics or its API",
    ),
    (
        "startup_script shutdown_script",
        "use `ExecStartPre=+` or `ExecStopPost=+` in a drop-in for vipd.service",
    ),
    (
        "net_namespace net_namespace_ipvs",
        "use `NetworkNamespacePath=` in a drop-in for vipd.service",
    ),
    ("no_accept", "vipd lets packets for the addresses in. Drop them in the firewall"),
    ("bfd_instance track_bfd", "use a [[check]] with `neighbour` or `ping`"),
    (
        "track_file vrrp_track_file",
        "use `vipctl standby` to keep a host from serving. For a program, use a [[check]] with `file`",
    ),
    (
        "notify_deleted notify_master_rx_lower_pri",
        "use a [[hook]] with `on = [\"stop\"]` or `on = [\"any\"]`",
    ),
];

/// Reports a statement that nothing converts. Its values are never shown: one may be a password.
pub(super) fn report(statement: &Statement, notes: &mut Notes) {
    let (key, at) = (statement.key(), &statement.at);
    let has_key = |list: &str| list.split_whitespace().any(|known| known == key);
    let find =
        |table: &[(&str, &'static str)]| table.iter().find(|(keys, _)| has_key(keys)).map(|f| f.1);
    let is_empty = statement.has_block && statement.block.is_empty() && key.starts_with("static_");
    if has_key(NOT_NEEDED)
        || is_empty
        || NOT_NEEDED_PREFIXES.split_whitespace().any(|prefix| key.starts_with(prefix))
    {
        notes.not_needed(at, key);
    } else if let Some(instead) = find(&CHANGED) {
        notes.changed(at, format!("{key}: {instead}"));
    } else if let Some(instead) = find(&LEFT_OUT) {
        notes.left_out(at, format!("{key}: {instead}"));
    } else if statement.has_block && is_misread(statement) {
        let text = "keepalived has no such block here. It takes the lines within it and after it for \
                    settings of other blocks. Correct or remove it, and import again";
        notes.left_out(at, format!("{key}: {text}"));
    } else if statement.has_block {
        let text = "keepalived has no such block here and skips it. So does vipd";
        notes.mistake(at, format!("{key}: {text}"));
    } else {
        let text = "keepalived has no such keyword here and ignores the line. So does vipd";
        notes.mistake(at, format!("{key}: {text}"));
    }
}

/// keepalived ignores the first line of a block that it does not know, and reads on. So it follows
/// the keywords within it that belong to the block around it, and the closing brace ends that block.
fn is_misread(unknown: &Statement) -> bool {
    const AT_THE_TOP: &str = "global_defs vrrp_instance vrrp_script vrrp_sync_group \
        vrrp_track_process vrrp_track_file virtual_server virtual_server_group";
    const IN_AN_INSTANCE: &str = "advert_int authentication interface nopreempt notify \
        notify_backup notify_fault notify_master notify_stop preempt_delay priority state \
        track_interface track_process track_script unicast_peer unicast_src_ip use_vmac \
        virtual_ipaddress virtual_router_id virtual_routes";
    let around = if unknown.is_nested { IN_AN_INSTANCE } else { AT_THE_TOP };
    let is_known = |inner: &Statement| around.split_whitespace().any(|key| key == inner.key());
    unknown.is_followed || unknown.block.iter().any(is_known)
}
