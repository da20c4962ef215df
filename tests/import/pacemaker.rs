//! CIBs that `pacemaker/make.sh` has made with the real `pcs` and `crm`.

use vipd_formats::config::{Check, Effect, On, Probe, ProxyKind, Run, Safety, SecretSource};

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
    assert!(made.json["steps"].to_string().contains("vipctl ban front lb3 --for 366d"));
    assert!(config.hooks[0].on.contains(&On::Peer));
    assert!(
        made.file("allowed.lb1")
            .contains("script hacluster recipient=/var/log/alerts /usr/local/bin/alert")
    );
}

#[test]
fn a_proxy_gets_a_check_for_a_hang_and_drains_if_it_runs_everywhere() {
    let is_for_hang = |check: &Check| matches!(check.what, Probe::Progress(_));

    let on_holder = import(include_str!("pacemaker/fenced.xml"), 3);
    on_holder.assert_said("note", "haproxy.service runs only on the holder");
    let config = on_holder.working();
    assert!(config.checks.iter().any(is_for_hang) && config.groups[0].graceful.is_zero());

    let config = import(include_str!("pacemaker/clones.xml"), 2).config();
    assert!(config.checks.iter().any(is_for_hang));
    assert_eq!(config.groups[0].graceful.as_secs(), 30);
}

#[test]
fn every_cluster_rides_out_a_pause_of_two_seconds() {
    for (cib, hosts) in
        [(include_str!("pacemaker/fenced.xml"), 3), (include_str!("pacemaker/clones.xml"), 2)]
    {
        let config = import(cib, hosts).config();
        assert!(config.groups.iter().all(|group| config.patience(group).as_secs() == 3));
    }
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
    let [ping, hang] = &checks("one")[..] else { panic!("{:?}", config.checks) };
    assert_eq!(*ping, (Probe::Ping([192, 0, 2, 254].into()), Effect::Disqualify));
    assert!(matches!(hang.0, Probe::Progress(_)));
    assert_eq!(checks("two"), [(Probe::Unit("nginx.service".into()), Effect::Disqualify)]);
    assert!(!made.said("note").contains("lease"), "a pair gets none");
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

/// A CIB with an address beside HAProxy. `options` are those of the cluster, `service` is within the
/// primitive of HAProxy, and `more` are further resources.
fn small(hosts: usize, options: &str, service: &str, more: &str) -> Imported {
    let nodes: Vec<_> = (1..=hosts).map(|n| format!("<node id='{n}' uname='lb{n}'/>")).collect();
    let cib = format!(
        "<cib><configuration><crm_config><cluster_property_set>{options}</cluster_property_set>\
         </crm_config><nodes>{}</nodes><resources><group id='front'>{}\
         <primitive id='proxy' class='systemd' type='haproxy'>{service}</primitive></group>{more}\
         </resources></configuration></cib>",
        nodes.concat(),
        address("ip", 200)
    );
    import(&cib, hosts)
}

fn address(id: &str, number: u32) -> String {
    let ip = std::net::Ipv4Addr::from(0x0a00_0000 + number);
    format!(
        "<primitive id='{id}' class='ocf' provider='heartbeat' type='IPaddr2'><instance_attributes>\
         <nvpair name='ip' value='{ip}'/></instance_attributes></primitive>"
    )
}

const UNFENCED: &str = "<nvpair name='fencing-enabled' value='false'/>";

#[test]
fn the_names_of_pacemaker_3_are_read() {
    let device = "<primitive id='bmc' class='stonith' type='fence_ipmilan'><instance_attributes>\
                  <nvpair name='ip' value='10.1.0.1'/></instance_attributes></primitive>";
    for more in ["", device] {
        let made = small(2, UNFENCED, "", more);
        let config = made.working();
        assert!(config.groups[0].safety == Safety::Vrrp && !config.has_devices());
        assert!(made.lists("unchanged", "fencing-enabled"));
    }
    let off = "<crm_config><cluster_property_set><nvpair name='fencing-action' value='off'/>\
               </cluster_property_set></crm_config>";
    let made = import(&include_str!("pacemaker/fenced.xml").replace("<crm_config/>", off), 3);
    assert!(made.file("vipd.toml").contains("action = \"off\""));
}

#[test]
fn on_fail_is_converted_or_named() {
    for (action, threshold) in [("standby", 1), ("fence", 1), ("block", 1000), ("restart", 1000)] {
        let op = format!(
            "<operations><op name='monitor' interval='5s' on-fail='{action}'/></operations>"
        );
        let made = small(2, UNFENCED, &op, "");
        assert_eq!(made.working().groups[0].proxy.as_ref().unwrap().migration_threshold, threshold);
        let is_named = made.said("note").contains(&format!("proxy: on-fail={action}"));
        assert_eq!(
            (is_named, made.lists("unchanged", "on-fail")),
            (action != "restart", action == "restart")
        );
    }
}

#[test]
fn every_attribute_is_in_a_list() {
    let service = "<instance_attributes><nvpair name='flavour' value='a'/></instance_attributes>\
                   <utilization><nvpair name='cpu' value='2'/></utilization>\
                   <operations><op name='stop' interval='0' start-delay='5' on-fail='block'/></operations>";
    let made = small(2, UNFENCED, service, "");
    for name in ["flavour", "cpu", "start-delay", "on-fail"] {
        made.assert_said("note", &format!("proxy: vipd works as if `{name}`"));
    }
    for (cib, hosts) in
        [(include_str!("pacemaker/fenced.xml"), 3), (include_str!("pacemaker/clones.xml"), 2)]
    {
        let made = import(cib, hosts);
        let (_, rest) = cib.split_once("<configuration>").unwrap();
        let (configuration, _) = rest.split_once("</configuration>").unwrap();
        let listed = made.json.to_string();
        for part in configuration.split("<nvpair ").skip(1) {
            let name = part.split("name=\"").nth(1).unwrap().split('"').next().unwrap();
            assert!(listed.contains(name), "{name}: {listed}");
        }
        assert!(!made.said("note").contains("works as if `"), "{}", made.said("note"));
    }
}

#[test]
fn each_limit_of_size_is_named() {
    small(17, UNFENCED, "", "").assert_refused("more than 16 nodes");
    let many: Vec<_> = (1..=255).map(|n| address(&format!("ip{n}"), 1000 + n)).collect();
    small(2, UNFENCED, "", &many.concat()).assert_said(
        "error",
        "ip255 must stay in Pacemaker: the import converts at most 255 groups",
    );
}

#[test]
fn the_text_that_pcs_prints_gets_the_advice_to_use_cibadmin() {
    for text in
        ["Group: g\n  Resource: a (class=ocf provider=heartbeat type=IPaddr2)\n", "Resources:\n"]
    {
        Imported::pair(text).assert_refused("cibadmin --query");
    }
}

#[test]
fn a_clone_that_ran_only_beside_its_address_is_named() {
    let said = |follower: &str, leader: &str| {
        let cib = format!(
            r#"<cib><configuration><nodes><node id="1" uname="lb1"/><node id="2" uname="lb2"/></nodes>
            <crm_config><cluster_property_set><nvpair name="stonith-enabled" value="false"/>
            </cluster_property_set></crm_config><resources>
            <primitive id="ip" class="ocf" provider="heartbeat" type="IPaddr2">
            <instance_attributes><nvpair name="ip" value="192.0.2.9"/></instance_attributes></primitive>
            <clone id="all"><primitive id="web" class="systemd" type="nginx"/></clone></resources>
            <constraints><rsc_colocation id="c" rsc="{follower}" with-rsc="{leader}" score="INFINITY"/>
            </constraints></configuration></cib>"#
        );
        import(&cib, 2).said("note")
    };
    assert!(said("all", "ip").contains("now runs on every host"));
    assert!(!said("ip", "all").contains("now runs on every host"));
    assert!(said("ip", "all").contains("port = 443"));
}

/// Three nodes with two addresses and a clone of nginx, which has the options `meta`.
fn with_constraints(meta: &str, constraints: &str) -> Imported {
    let nodes: Vec<_> = (1..=3).map(|n| format!("<node id='{n}' uname='lb{n}'/>")).collect();
    let cib = format!(
        "<cib><configuration><crm_config><cluster_property_set>{UNFENCED}</cluster_property_set>\
         </crm_config><nodes>{}</nodes><resources>{}{}<clone id='all'><meta_attributes>{meta}\
         </meta_attributes><primitive id='web' class='systemd' type='nginx'/></clone></resources>\
         <constraints>{constraints}</constraints></configuration></cib>",
        nodes.concat(),
        address("one", 1),
        address("two", 2),
    );
    import(&cib, 3)
}

fn never(resource: &str, node: &str) -> String {
    format!("<rsc_location id='no-{resource}' rsc='{resource}' node='{node}' score='-INFINITY'/>")
}

#[test]
fn a_node_that_may_hold_nothing_gets_bans_with_their_end_and_the_advice_of_a_witness() {
    let made = with_constraints("", &(never("one", "lb3") + &never("two", "lb3")));
    let bans = made.commands("vipctl ban");
    assert_eq!(bans, ["vipctl ban one lb3 --for 366d", "vipctl ban two lb3 --for 366d"]);
    assert!(made.json["steps"].to_string().contains("ends after 366 days"));
    made.assert_said("note", "lb3 may hold no address");

    for needed in [
        never("one", "lb3"),
        never("one", "lb3") + &never("two", "lb2"),
        ["lb2", "lb3"].map(|node| never("one", node) + &never("two", node)).concat(),
    ] {
        assert!(!with_constraints("", &needed).said("note").contains("witness"), "{needed}");
    }
}

#[test]
fn the_file_is_valid_after_the_advice_of_a_witness_also_with_fencing() {
    let made = import(include_str!("pacemaker/fenced.xml"), 3);
    made.assert_said("note", "lb3 may hold no address");

    let mut file: toml::Table = made.file("vipd.toml").parse().unwrap();
    let mut witness = file["node"].as_array_mut().unwrap().remove(2);
    witness.as_table_mut().unwrap().retain(|key, _| ["name", "address"].contains(&key));
    file.insert("witness".to_owned(), vec![witness].into());
    file["group"][0]["priorities"].as_table_mut().unwrap().remove("lb3");
    vipd_formats::config::parse(&file.to_string()).unwrap();
}

#[test]
fn a_clone_that_was_stopped_or_kept_off_a_node_is_named() {
    let beside = "<rsc_colocation id='c' rsc='one' with-rsc='all' score='INFINITY'/>";
    let role = |role: &str| format!("<nvpair name='target-role' value='{role}'/>");
    for needed in ["", beside] {
        with_constraints(&role("stopped"), needed).assert_said("note", "all: it is stopped");
        with_constraints("", &(never("all", "lb3") + needed))
            .assert_said("note", "Pacemaker kept all off lb3");

        let running = with_constraints(&role("Started"), &(never("two", "lb3") + needed));
        assert!(!running.said("note").contains("now runs on every host"));
    }
}
