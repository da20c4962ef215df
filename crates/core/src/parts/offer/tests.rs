use proptest::collection::{btree_map, btree_set};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::offer::ServerState::{
    Disabled, Failed, TakenOut, Unknown, Up, WithoutCheck,
};

use super::comparison::{Comparison, Missing, Relief, Rules, compare};
use super::findings::{Findings, Scene};
use super::*;

#[derive(Clone, Debug, Default)]
struct Host {
    ports: BTreeSet<SocketAddr>,
    sites: BTreeSet<String>,
    backends: Backends,
    has_lost_last: bool,
}

impl Host {
    fn offer(&self) -> Offer {
        let backends = Some(Arc::new(self.backends.clone()));
        let haproxy = Haproxy {
            only_warns: false,
            has_server: has_server(&self.backends),
            backends,
            has_lost_last: self.has_lost_last,
        };
        Offer {
            ports: Some(Arc::new(self.ports.clone())),
            sites: Some(Arc::new(Sites { names: Some(self.sites.clone()), doubt: None })),
            haproxies: [("admin".into(), haproxy)].into(),
        }
    }

    /// Each server is written as `backend/name`.
    fn with(servers: &[(&str, ServerState)]) -> Self {
        let mut host = Self::default();
        for (path, state) in servers {
            let (backend, name) = path.split_once('/').unwrap();
            host.backends.entry(backend.into()).or_default().servers.insert(name.into(), *state);
        }
        host
    }

    fn states(&mut self) -> Vec<&mut ServerState> {
        self.backends
            .values_mut()
            .flat_map(|b| b.servers.values_mut().chain(b.spares.values_mut()))
            .collect()
    }

    fn lose(&mut self, kind: u8, which: Index) {
        fn pick<T>(all: impl IntoIterator<Item = T>, which: Index) -> Option<T> {
            let mut all: Vec<_> = all.into_iter().collect();
            (!all.is_empty()).then(|| all.swap_remove(which.index(all.len())))
        }
        let (port, site) = (pick(self.ports.clone(), which), pick(self.sites.clone(), which));
        let backend = pick(self.backends.keys().cloned(), which);

        match kind {
            0 => self.ports.retain(|one| Some(*one) != port),
            1 => self.sites.retain(|one| Some(one) != site.as_ref()),
            2 => self.backends.retain(|name, _| Some(name) != backend.as_ref()),
            _ => pick(self.states(), which).into_iter().for_each(|state| *state = Failed),
        }
    }
}

fn backend() -> impl Strategy<Value = Backend> {
    let state = || select(&[Up, Up, WithoutCheck, Failed, TakenOut, Disabled, Unknown][..]);
    (btree_map("[ab]", state(), 0..3), btree_map("s", state(), 0..2), any::<[bool; 2]>()).prop_map(
        |(servers, spares, [was_served, is_asked])| Backend {
            servers,
            spares,
            was_served,
            is_asked,
        },
    )
}

fn host() -> impl Strategy<Value = Host> {
    let port = (1..3_u8, 1..4_u16).prop_map(|(n, port)| SocketAddr::from(([192, 0, 2, n], port)));
    (
        btree_set(port, 0..3),
        btree_set("[xy]", 0..2),
        btree_map("[a-d]", backend(), 0..5),
        any::<bool>(),
    )
        .prop_map(|(ports, sites, backends, has_lost_last)| Host {
            ports,
            sites,
            backends,
            has_lost_last,
        })
}

fn compared(holder: &Host, backup: &Host) -> Comparison {
    compare(&holder.offer(), &backup.offer(), &Rules::default())
}

/// 0 is not ready, 1 is untested, and 2 is ready.
fn readiness(found: &Comparison) -> u8 {
    if found.absent != Missing::default() || !found.lost.is_empty() {
        0
    } else {
        2 - u8::from(found.is_on_purpose)
    }
}

fn moves(holder: &Host, backup: &Host) -> bool {
    has_server(&holder.backends) == Some(false)
        && compared(holder, backup).relief["admin"] == Relief::Offered
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn equal_hosts_are_ready(host in host()) {
        let found = compared(&host, &host);
        prop_assert_eq!(Comparison { relief: BTreeMap::new(), ..found }, Comparison::default());
    }

    #[test]
    fn a_loss_never_makes_a_backup_readier(
        holder in host(), mut backup in host(), kind in 0..5_u8, which: Index, has_same_front: bool,
    ) {
        if has_same_front {
            (backup.ports, backup.sites) = (holder.ports.clone(), holder.sites.clone());
        }
        let before = readiness(&compared(&holder, &backup));

        backup.lose(kind, which);
        prop_assert!(readiness(&compared(&holder, &backup)) <= before);
    }

    #[test]
    fn a_loss_that_all_share_moves_nothing(mut host in host(), losses: Vec<(u8, Index)>) {
        for (kind, which) in losses {
            host.lose(kind % 8, which);
            prop_assert!(!moves(&host, &host));
        }
    }

    #[test]
    fn no_unrelated_backend_hides_a_difference(
        mut holder in host(), mut backup in host(), shared in btree_map("[e-z]{2}", backend(), 1..40),
    ) {
        let before = compared(&holder, &backup);

        holder.backends.extend(shared.clone());
        backup.backends.extend(shared);
        prop_assert_eq!(Comparison { relief: before.relief.clone(), ..compared(&holder, &backup) }, before);
    }

    #[test]
    fn no_backend_excuses_an_absent_one(mut holder in host(), backup in host()) {
        holder.backends.extend(Host::with(&[("shop/a", Up)]).backends);
        prop_assert!(compared(&holder, &backup).absent.backends.contains(&"shop".to_owned()));
    }

    #[test]
    fn what_is_not_reported_is_held_against_nobody(host in host()) {
        for (holder, backup) in [(host.offer(), Offer::default()), (Offer::default(), host.offer())] {
            prop_assert_eq!(compare(&holder, &backup, &Rules::default()), Comparison::default());
        }
    }
}

#[test]
fn a_holder_gives_way_only_to_a_backup_that_keeps_its_orders() {
    let holder = Host::with(&[("app/a", TakenOut), ("app/b", Failed)]);
    for (backup, does_move) in [
        (&[("app/a", TakenOut), ("app/b", Up)][..], true),
        (&[("app/b", Up)], true),
        (&[("app/a", Up), ("app/b", Up)], false),
        (&[("app/a", Unknown), ("app/b", Up)], false),
        (&[("app/other-name", Up)], false),
        (&[("app/a", TakenOut), ("app/b", Failed)], false),
    ] {
        assert_eq!(moves(&holder, &Host::with(backup)), does_move, "{backup:?}");
    }
    assert!(moves(&Host::with(&[("app/a", Disabled)]), &Host::with(&[("app/a", Up)])));
    assert!(!moves(&Host::with(&[("app/a", Unknown)]), &Host::with(&[("app/a", Up)])));
}

#[test]
fn an_earlier_order_keeps_the_address_only_if_the_backup_has_lost_the_other_servers_too() {
    let holder =
        Host { has_lost_last: true, ..Host::with(&[("app/a", TakenOut), ("app/b", Failed)]) };
    assert!(moves(&holder, &Host::with(&[("app/a", Up), ("app/b", Up)])));
    assert!(moves(&holder, &Host::with(&[("app/other-name", Up)])));
    assert!(!moves(&holder, &Host::with(&[("app/a", Up), ("app/b", Failed)])));
}

#[test]
fn blue_and_green_differ_on_purpose_until_a_client_asks_the_holder_for_its_empty_half() {
    let mut holder = Host::with(&[("blue/a", Up), ("green/a", Failed)]);
    let backup = Host::with(&[("blue/a", Failed), ("green/a", Up)]);
    assert_eq!(readiness(&compared(&holder, &backup)), 1);

    holder.backends.get_mut("green").unwrap().is_asked = true;
    let found = compared(&holder, &backup);
    assert_eq!(
        (found.lost, found.lost_on_holder),
        (vec!["blue".to_owned()], vec!["green".to_owned()])
    );
}

#[test]
fn a_backend_that_the_backup_had_lost_counts_at_once_when_it_becomes_the_holder() {
    let with_api = |state| {
        let mut host = Host::with(&[("app/a", Up), ("api/a", state)]);
        host.backends.get_mut("api").unwrap().was_served = true;
        host.offer()
    };
    let scene = |holder: (u8, Offer), backup: (u8, Offer)| Scene {
        holder: (VoterIx(holder.0), holder.1),
        backups: [(VoterIx(backup.0), backup.1)].into(),
        rules: Rules::default(),
    };

    for (before, after, is_lost) in
        [(Failed, Failed, true), (Failed, Up, false), (Up, Failed, false)]
    {
        let (mut findings, moved_at) = (Findings::default(), Instant::BOOT + SERVERS_SPREAD);
        findings.update(Instant::BOOT, Some(scene((0, with_api(Up)), (1, with_api(before)))));
        findings.update(moved_at, None);
        findings.update(moved_at, Some(scene((1, with_api(after)), (0, with_api(Up)))));

        let lost = findings.of_backup(VoterIx(0)).unwrap().lost_on_holder(moved_at);
        assert_eq!(lost.is_some(), is_lost, "{before:?}, then {after:?}");
    }
}

#[test]
fn names_of_one_host_and_exempt_ones_do_not_count() {
    let sites = [
        "_",
        "",
        "localhost",
        "192.0.2.9",
        "[::1]",
        "lb1",
        "lb1.example.com",
        "test",
        "lb1shop",
        "shop",
    ];
    let mut holder = Host::with(&[("test/a", Up)]);
    holder.sites = sites.map(str::to_owned).into();
    holder.ports =
        ["192.0.2.1:8404", "192.0.2.1:80", "[2001:db8::1]:80"].map(|a| a.parse().unwrap()).into();
    let backup = Host { ports: ["192.0.2.1:80".parse().unwrap()].into(), ..Host::default() };
    let rules = Rules { exempt: vec!["test".into(), "8404".into()], nodes: vec!["lb1".into()] };

    let Missing { ports, sites, backends } =
        compare(&holder.offer(), &backup.offer(), &rules).absent;
    assert_eq!(
        (ports.join(" "), sites.join(" ")),
        ("[2001:db8::1]:80".into(), "lb1shop shop".into())
    );
    assert!(backends.is_empty());
}
