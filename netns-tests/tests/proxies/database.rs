//! The HAProxy and the checks of `conf/reference`, in front of Patroni, PostgreSQL and `PgBouncer`. keepalived
//! holds a second address on the same hosts, so that the tests can print how long the writers of each wait.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::peer::postgresql;
use netns_tests::peer::postgresql::startup;
use netns_tests::three_nodes::VIP;
use netns_tests::{Error, Host, Proc, Result, Stamp, guide, pause, side_by_side, wait_until};
use nix::sys::signal::Signal;

use super::site::{SECOND, Site, TIMEOUT};
use crate::common::{status_text, wait_status};

const OF_KEEPALIVED: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 86);
const PG_ISREADY: &str = "/usr/lib/postgresql/15/bin/pg_isready";
const WRITERS: u16 = 5000;
/// Stands in for a replica, so that a host without the primary still has a server up.
const REPLICA: &str = "backend replica\n server statistics 127.0.0.1:7000 check";
/// The `maxconn` of a server.
const POOL: usize = 90;
/// The writers' section of HAProxy also has this port in some tests.
const ALIAS: u16 = 5432;
/// A port with a pool of its own.
const POOLED: u16 = 6432;
const REJECT: &str = "reject with tcp reset";
const DROP: &str = "drop";

struct Stack {
    site: Site,
    database: Host,
    pooler: Proc,
    _patroni: Proc,
    holder: usize,
    backup: usize,
}

impl Stack {
    /// The writers' port leads to `server_port` of the primary.
    fn start(label: &str, server_port: u16) -> Result<Self> {
        Self::with(label, ":5432 check", &format!(":{server_port} check"))
    }

    /// HAProxy's file has `new` in place of `old`.
    fn with(label: &str, old: &str, new: &str) -> Result<Self> {
        let haproxy = guide::document("conf/reference/haproxy.cfg");
        assert!(haproxy.contains(old), "HAProxy's file lacks {old:?}");
        let haproxy = haproxy.replace(old, new) + REPLICA;
        let setup = format!(
            "cat >/etc/haproxy/haproxy.cfg <<'END'\n{haproxy}\nEND\nsystemctl restart haproxy"
        );

        // The checks come later, because there is no database yet.
        let site = Site::with(label, 2, &setup, r"/^\[\[check/,$d")?;
        let database = site.lab.host("psql1", &["192.168.34.124/24"])?;
        let patroni = postgresql::start_patroni(&database)?;
        let pooler = postgresql::start_pooler(&database)?;
        wait_until("a write", TIMEOUT, || write(&site, VIP))?;

        let file = guide::document("conf/reference/vipd.toml");
        let checks =
            &file[file.find("[[check]]").expect("checks")..file.find("[http]").expect("an end")];
        site.append(checks);
        let (holder, backup) = site.settle();

        let stack = Self { site, database, pooler, _patroni: patroni, holder, backup };
        stack.start_keepalived()?;
        Ok(stack)
    }

    fn start_keepalived(&self) -> Result {
        for (host, priority) in [(self.holder, 150), (self.backup, 100)] {
            let file = format!(
                "global_defs {{\nscript_user root\n}}
                 vrrp_script ready {{\nscript \"{PG_ISREADY} -h 127.0.0.1 -p {WRITERS} -U postgres\"
                 interval 2\nfall 2\nrise 2\n}}
                 vrrp_instance lb {{\ninterface eth0\nvirtual_router_id 250\npriority {priority}
                 virtual_ipaddress {{\n{OF_KEEPALIVED}/32\n}}\ntrack_script {{\nready\n}}\n}}\n"
            );
            let machine = &self.site.machines[host];
            machine
                .write("/etc/keepalived/keepalived.conf", file.as_bytes(), 0o644)
                .expect("a file");
            machine.sh("systemctl start keepalived");
        }
        self.site.machines[self.holder]
            .wait_until(&format!("ip address | grep -q {OF_KEEPALIVED}"));
        wait_until("a write", TIMEOUT, || write(&self.site, OF_KEEPALIVED)).map(drop)
    }

    /// The primary's firewall keeps the holder from these ports.
    fn block_holder(&self, ports: &str, verdict: &str) -> Result {
        let rules = format!(
            "add table inet wall; add chain inet wall in {{ type filter hook input priority 0; }}; \
             add rule inet wall in ip saddr 192.168.34.{} tcp dport {{ {ports} }} {verdict}",
            132 + self.holder
        );
        assert!(self.database.run(&["nft", &rules])?.status.success());
        Ok(())
    }

    fn wait_for_writes(&self) -> Result {
        let began = Stamp::now();
        let times = side_by_side([VIP, OF_KEEPALIVED], |address| {
            wait_until("a write", 20 * SECOND, || write(&self.site, address))?;
            Ok(Stamp::now().since(began))
        });
        let times = times.into_iter().collect::<Result<Vec<_>>>()?;
        println!(
            "Writes work again after {:.1?}, and with keepalived after {:.1?}.",
            times[0], times[1]
        );
        self.site.wait_holder(self.backup)
    }

    /// The holder's connections to the pooler, including those that it has closed and the pooler has not.
    fn connections_to_pooler(&self) -> Result<usize> {
        let filter = format!("sport = :{POOLED} and dst 192.168.34.{}", 132 + self.holder);
        let argv = ["ss", "-Htn", "state", "established", "state", "close-wait", &filter];
        Ok(String::from_utf8_lossy(&self.database.run(&argv)?.stdout).lines().count())
    }

    /// A session that has logged in, and then is idle.
    fn log_in(&self, port: u16) -> Result<TcpStream> {
        let open = || {
            let mut stream = TcpStream::connect((VIP, port))?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(&startup("postgres", "postgres"))?;
            stream.read_exact(&mut [0])?;
            Ok(stream)
        };
        run_in(self.site.client.namespace(), || open().map_err(Error::io("log in")))
    }
}

fn write(site: &Site, address: Ipv4Addr) -> Result<bool> {
    let server =
        format!("host={address} port={WRITERS} user=postgres sslmode=disable connect_timeout=2");
    Ok(site.client.run(&["psql", &server, "-Xc", "select txid_current()"])?.status.success())
}

#[test]
fn a_dead_pooler_behind_a_healthy_patroni_is_down() -> Result {
    let mut stack = Stack::start("pooler", postgresql::POOLER)?;
    let changes = stack.site.changes();

    stack.pooler.kill()?;
    let began = Stamp::now();
    wait_status(&stack.site.machines[stack.holder], "DOWN")?;
    println!("The status says DOWN after {:.1?}.", Stamp::now().since(began));

    stack.pooler = postgresql::start_pooler(&stack.database)?;
    stack.site.settle();
    assert_eq!(stack.site.changes(), changes);
    Ok(())
}

#[test]
fn a_holder_that_the_primary_rejects_gives_way() -> Result {
    let stack = Stack::start("rejected", postgresql::PORT)?;

    stack.block_holder("5432", REJECT)?;
    stack.wait_for_writes()
}

#[test]
fn a_holder_gives_way_when_haproxy_gives_up_on_a_silent_primary() -> Result {
    let stack = Stack::start("silent", postgresql::PORT)?;

    // Patroni still answers, so only the end of the check's own connection shows the fault.
    stack.block_holder("5432", DROP)?;
    stack.wait_for_writes()
}

#[test]
fn a_waiting_connection_does_not_hide_that_haproxy_has_lost_the_primary() -> Result {
    let stack = Stack::with("stale", "timeout connect 2s", "timeout connect 1m")?;
    let _writer = stack.log_in(WRITERS)?;

    // HAProxy soon turns new clients away, but goes on trying the primary for those that it has accepted.
    stack.block_holder("5432, 8008", DROP)?;
    let began = Stamp::now();
    stack.wait_for_writes()?;

    let outage = Stamp::now().since(began);
    assert!(outage < 25 * SECOND, "{outage:?}: the check has sat out the 30 s of its connection");
    netns_tests::assert_fast!(outage < 10 * SECOND, "{outage:?}");
    Ok(())
}

#[test]
fn a_backup_with_slow_logins_replaces_a_holder_that_has_lost_the_primary() -> Result {
    let stack = Stack::start("slow-login", postgresql::PORT)?;
    for statement in ["alter system set pre_auth_delay = 1", "select pg_reload_conf()"] {
        postgresql::sql(&stack.database, statement)?;
    }
    let changes = stack.site.changes();
    pause(5 * SECOND);
    assert_eq!(stack.site.changes(), changes);

    stack.block_holder("5432, 8008", REJECT)?;
    stack.wait_for_writes()
}

#[test]
fn a_full_pool_whose_queue_times_out_is_not_cut() -> Result {
    const WATCHED_FOR: Duration = Duration::from_secs(12);
    let stack = Stack::start("full-pool", postgresql::PORT)?;
    let changes = stack.site.changes();
    let assert_unharmed = || {
        let status = status_text(&stack.site.machines[stack.holder]);
        assert!(!status.starts_with("DOWN"), "{status}");
        assert_eq!(stack.site.changes(), changes);
    };

    let _writers = (0..POOL).map(|_| stack.log_in(WRITERS)).collect::<Result<Vec<_>>>()?;
    assert!(!write(&stack.site, VIP)?, "the pool is full");
    pause(WATCHED_FOR);
    assert_unharmed();

    let reader =
        format!("echo 'select 1 \\watch 0.2' | psql -X 'host={VIP} port=6432 user=postgres'");
    let mut reader = stack.site.client.spawn("reader", &["sh", "-c", &reader])?;
    pause(WATCHED_FOR);
    assert!(reader.is_running());
    assert_unharmed();

    // The check's place in the queue hides no hang.
    stack.site.machines[stack.holder].sh("systemctl kill -s STOP haproxy");
    wait_until("a new session", TIMEOUT, || write(&stack.site, VIP)).map(drop)
}

#[test]
fn a_check_that_waits_for_stalled_logins_leaves_room_in_postgresql() -> Result {
    // Both proxies together stay below `max_connections`.
    let stack = Stack::with("stalled", "maxconn 90", "maxconn 40")?;
    let sql = |statement| postgresql::sql(&stack.database, statement);
    sql("create role vipd login")?;
    sql("create database vipd")?;
    // Their scripts would take connections, too.
    for machine in &stack.site.machines {
        machine.sh("systemctl stop keepalived");
    }

    let _writers = (0..35).map(|_| stack.log_in(WRITERS)).collect::<Result<Vec<_>>>()?;
    sql("alter system set post_auth_delay = 60")?;
    sql("select pg_reload_conf()")?;
    pause(30 * SECOND);

    // This client does not queue in HAProxy, and is refused only if PostgreSQL is full.
    let server = "host=192.168.34.124 user=vipd options=-cpost_auth_delay=0 connect_timeout=10";
    let login = stack.site.client.run(&["psql", server, "-Xc", "select 1"])?;
    assert!(login.status.success(), "{}", String::from_utf8_lossy(&login.stderr));
    Ok(())
}

#[test]
fn a_pool_that_is_full_through_another_port_is_not_cut() -> Result {
    let stack = Stack::with("alias", "bind :5000", &format!("bind :5000,:{ALIAS}"))?;
    let holder = &stack.site.machines[stack.holder];
    let changes = stack.site.changes();

    let _writers = (0..POOL).map(|_| stack.log_in(ALIAS)).collect::<Result<Vec<_>>>()?;
    assert!(!write(&stack.site, VIP)?, "the pool is full");
    pause(12 * SECOND);
    assert_eq!(stack.site.changes(), changes);
    assert!(!status_text(holder).starts_with("DOWN"), "{}", status_text(holder));

    // Without HAProxy's file, that looks the same as a primary that rejects this host.
    holder.sh("chmod 600 /etc/haproxy/haproxy.cfg");
    wait_status(holder, "DOWN")?;
    pause(12 * SECOND);
    assert_eq!(stack.site.changes(), changes);
    Ok(())
}

#[test]
fn clients_of_another_pool_do_not_keep_a_holder_that_the_primary_rejects() -> Result {
    let stack = Stack::start("other-pool", postgresql::PORT)?;
    let _reader = stack.log_in(POOLED)?;

    stack.block_holder("5432", REJECT)?;
    stack.wait_for_writes()
}

#[test]
fn a_check_that_waits_in_a_paused_pooler_leaves_few_connections_there() -> Result {
    let stack = Stack::start("paused", postgresql::POOLER)?;
    // Their scripts would take connections, too.
    for machine in &stack.site.machines {
        machine.sh("systemctl stop keepalived");
    }
    stack.site.machines[0].sh(
        "cd /root; sed 's/^postgresql = .*/&\\nrole = \"primary\"\\ndatabase = \"postgres\"/' /etc/vipd/vipd.toml >new
         vipctl apply --yes new",
    );
    stack.site.settle();
    let changes = stack.site.changes();

    // This signal pauses it.
    stack.pooler.signal(Signal::SIGUSR1)?;
    pause(25 * SECOND);

    // One is the check's line, and one may be a check of HAProxy.
    let count = stack.connections_to_pooler()?;
    assert!((1..=8).contains(&count), "{count} connections");
    assert_eq!(stack.site.changes(), changes);
    Ok(())
}
