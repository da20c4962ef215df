//! CIBs that `pacemaker/make.sh` has made with the real `pcs` and `crm`.

use vipd::config::{Effect, On, Probe, ProxyKind, Run, Safety, SecretSource};

use super::Imported;

fn import(cib: &str, hosts: usize) -> Imported {
    let addresses: Vec<_> = (1..=hosts).map(|n| format!("--address=lb{n}=192.0.2.{n}")).collect();
    let arguments: Vec<_> = addresses.iter().map(String::as_str).chain(["cib.xml"]).collect();
    Imported::run(&[("cib.xml", cib.as_bytes())], &arguments)
}

#[test]
fn a_group_with_two_services_becomes_a_group_with_one_proxy() {
    let made = import(include_str!("pacemaker/fenced.xml"), 3);
    let config = made.working();
    let [group] = &config.groups[..] else { panic!("{:?}", config.groups) };
    assert_eq!((&*group.name, group.safety, group.preempt), ("front", Safety::LeaseFence, true));
    assert!(group.priorities[1] > group.priorities[0]);
    assert_eq!(
        (group.addresses[0].prefix, group.addresses[0].label.as_deref()),
        (24, Some("eth0:web"))
    );
    let proxy = group.proxy.as_ref().unwrap();
    assert_eq!((&proxy.what, proxy.run), (&ProxyKind::Unit("haproxy.service".into()), Run::Active));
    assert_eq!(
        (proxy.migration_threshold, proxy.failure_expiry.as_secs(), proxy.start_timeout.as_secs()),
        (2, 300, 45)
    );
    assert!(made.file("haproxy.service.conf").contains("BindsTo=pgbouncer.service\n"));
    assert!(made.json["steps"].to_string().contains("vipctl ban front lb3"));
    assert!(config.hooks[0].on.contains(&On::Peer));
    assert!(
        made.file("allowed.lb1")
            .contains("script hacluster recipient=/var/log/alerts /usr/local/bin/alert")
    );
}

#[test]
fn a_service_that_started_before_its_address_is_named() {
    let cib = include_str!("pacemaker/fenced.xml");
    assert!(!import(cib, 3).said("note").contains("adds the addresses first"));
    let late = r#"<primitive class="ocf" id="late" provider="heartbeat" type="IPaddr2">
        <instance_attributes><nvpair name="ip" value="192.0.2.99"/></instance_attributes>
        </primitive></group>"#;
    import(&cib.replace("</group>", late), 3)
        .assert_said("note", "pooler: vipd adds the addresses first");
}

#[test]
fn stickiness_that_outweighs_the_location_prevents_preemption() {
    let cib = include_str!("pacemaker/fenced.xml").replace("value=\"10\"", "value=\"40\"");
    assert!(!import(&cib, 3).working().groups[0].preempt, "each of three resources adds its own");
}

#[test]
fn fence_devices_keep_their_levels_and_ports_but_not_their_passwords() {
    let made = import(include_str!("pacemaker/fenced.xml"), 3);
    let devices = made.working().nodes.remove(0).fence;
    let shown = devices.iter().map(|device| {
        let port =
            device.parameters.iter().find(|(name, _)| name == "port").map(|(_, port)| &**port);
        let SecretSource::File(path) = &device.secrets[0].source else { panic!("{device:?}") };
        format!(
            "{} {} {port:?} {}",
            device.level,
            device.agent,
            std::fs::read_to_string(path).unwrap()
        )
    });
    let expected = [
        "1 fence_ipmilan None quince",
        "2 fence_apc Some(\"1\") medlar",
        "2 fence_apc Some(\"2\") medlar",
    ];
    assert_eq!(shown.collect::<Vec<_>>(), expected);
    let first = made.json["steps"][0]["commands"][0].as_str().unwrap();
    assert!(first.starts_with("chown root:vipd ") && first.contains("bmc1.password"), "{first}");
    let public = format!("{}{}", made.json, made.file("vipd.toml"));
    assert!(!public.contains("quince") && !public.contains("medlar"));
}

#[test]
fn addresses_beside_a_clone_share_its_service() {
    let made = import(include_str!("pacemaker/clones.xml"), 2);
    let config = made.working();
    let [one, two] = &config.groups[..] else { panic!("{:?}", config.groups) };
    assert!(
        one.spread.is_some() && one.spread == two.spread && one.vrid != two.vrid && !one.preempt
    );
    assert_eq!((one.addresses[0].prefix, two.addresses[0].prefix), (24, 32));
    let proxy = one.proxy.as_ref().unwrap();
    assert_eq!((proxy.run, proxy.migration_threshold), (Run::Always, 1000));
    let checks =
        |group| config.checks_of(group).map(|c| (c.what.clone(), c.effect)).collect::<Vec<_>>();
    assert_eq!(checks("one"), [(Probe::Ping([192, 0, 2, 254].into()), Effect::Disqualify)]);
    assert_eq!(checks("two"), [(Probe::Unit("nginx.service".into()), Effect::Disqualify)]);
    made.assert_said("note", "no-quorum-policy");
}

#[test]
fn an_address_beside_a_file_system_stays_in_pacemaker() {
    let made = import(include_str!("pacemaker/storage.xml"), 2);
    made.assert_said(
        "error",
        "nfs-address must stay in Pacemaker: vipd cannot run files (Filesystem)",
    );
    let names: Vec<_> = made.config().groups.into_iter().map(|group| group.name).collect();
    assert_eq!((made.status, names), (1, vec!["free-address".to_owned()]));
    let cut = &include_str!("pacemaker/storage.xml")[..900];
    import(cut, 2).assert_refused("no valid XML");
}
