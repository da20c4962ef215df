//! Three load balancers with HAProxy in front of a real PostgreSQL. vipd manages the address that
//! clients connect to, or keepalived with a usual configuration.

#![allow(clippy::print_stdout, reason = "prints what an operator would read")]

use std::net::SocketAddr;
use std::time::Duration;

use crate::clock::{pause, wait_until};
use crate::peer::keepalived::{self, Instance};
use crate::peer::{haproxy, postgresql};
use crate::three_nodes::{Daemon, GROUP, Kind, ThreeNodes, VIP};
use crate::{Error, Host, Proc, Result, Stamp};

/// Port of the load balancers.
pub const PORT: u16 = 5000;
/// Address of the database host.
pub const DATABASE: &str = "192.168.34.140";

/// The database behind the load balancers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseSetup {
    /// PostgreSQL.
    Direct,
    /// `PgBouncer` in front of PostgreSQL; HAProxy asks Patroni which server is the primary.
    Pooled,
}

/// The load balancers and their database. Fields are dropped in this order.
#[derive(Debug)]
pub struct LoadBalancers {
    /// HAProxy on each host, while it runs.
    pub proxies: [Option<Proc>; 3],
    /// PostgreSQL, or Patroni and then the pooler.
    pub database: Vec<Proc>,
    /// The host of the database.
    pub db: Host,
    /// How often an HAProxy that starts from now on checks its server. It waits as long for a
    /// connection.
    pub check_interval: Duration,
    setup: DatabaseSetup,
    preempts: bool,
    /// The hosts of the load balancers, and their daemons.
    pub cluster: ThreeNodes,
}

impl LoadBalancers {
    /// Starts everything except the daemons, and waits until every proxy serves.
    pub fn new(label: &str, kind: Kind, setup: DatabaseSetup) -> Result<Self> {
        let cluster = ThreeNodes::new(label, kind)?;
        let db = cluster.lab.host("db", &[&format!("{DATABASE}/24")])?;
        let database = match setup {
            DatabaseSetup::Direct => vec![postgresql::start(&db)?],
            DatabaseSetup::Pooled => {
                vec![postgresql::start_patroni(&db)?, postgresql::start_pooler(&db)?]
            }
        };
        let mut balancers = Self {
            proxies: [None, None, None],
            database,
            db,
            check_interval: Duration::from_secs(1),
            setup,
            preempts: false,
            cluster,
        };
        for n in 0..3 {
            balancers.start_proxy(n)?;
        }
        for n in 0..3 {
            let at = SocketAddr::from(([127, 0, 0, 1], PORT));
            wait_until("a proxy that serves", Duration::from_secs(10), || {
                postgresql::accepts_clients(&balancers.cluster.hosts[n], at)
            })?;
        }
        Ok(balancers)
    }

    /// Starts HAProxy on host number `n`, and waits until it listens.
    pub fn start_proxy(&mut self, n: usize) -> Result {
        let host = &self.cluster.hosts[n];
        let socket = haproxy::socket(host);
        let server = match self.setup {
            DatabaseSetup::Direct => format!("    server pg {DATABASE}:{}", postgresql::PORT),
            DatabaseSetup::Pooled => format!(
                "    option httpchk OPTIONS /primary\n    server pg {DATABASE}:{} check port {}",
                postgresql::POOLER,
                postgresql::PATRONI
            ),
        };
        let every = self.check_interval.as_millis();
        let text = format!(
            "global\n    stats socket {} mode 600 level admin\n\
             defaults\n    mode tcp\n    timeout connect {every}ms\n    timeout check 5s\n    \
             timeout client 30m\n    timeout server 30m\n\
             frontend writes\n    bind :{PORT}\n    default_backend production\n\
             backend production\n{server} check inter {every}ms fall 2 rise 1\n",
            socket.display()
        );
        // The socket of an earlier HAProxy would be taken for the new one.
        let _ = std::fs::remove_file(&socket);
        let config = host.write("haproxy.cfg", &text)?;
        let command = haproxy::command(&config);
        let proxy = host.spawn("haproxy", &command.each_ref().map(String::as_str))?;
        host.write("haproxy.pid", &proxy.pid().to_string())?;
        self.proxies[n] = Some(proxy);
        wait_until("HAProxy's socket", Duration::from_secs(5), || Ok(socket.exists()))?;
        Ok(())
    }

    /// HAProxy on host number `n`.
    ///
    /// # Panics
    /// If none runs there.
    pub fn proxy(&self, n: usize) -> &Proc {
        self.proxies[n].as_ref().expect("a proxy runs there")
    }

    /// Makes the first host preferred. Call this before the daemons start.
    pub const fn prefer_first(&mut self) {
        self.preempts = true;
    }

    /// Starts vipd on every host with the checks that `checks` returns for it. Waits until one host
    /// holds the address and every check has run.
    pub fn start(&mut self, checks: impl Fn(&Host) -> String) -> Result<usize> {
        (0..3).try_for_each(|n| self.start_one(n, &checks))?;
        (0..3).try_for_each(|n| self.wait_verdict(n, true))?;
        // Time for the hosts to tell each other the results.
        pause(Duration::from_secs(1));
        self.cluster.wait_ready()
    }

    /// Starts vipd on host number `n`.
    pub fn start_one(&mut self, n: usize, checks: impl Fn(&Host) -> String) -> Result {
        let mut text = self.cluster.config();
        if self.preempts {
            text += "preempt = true\n";
        }
        let text = format!("{text}\n{}", checks(&self.cluster.hosts[n]));
        self.cluster.start_with(n, &text)
    }

    /// Starts keepalived on every host with the usual check: every second it tests whether the
    /// process exists and the port accepts connections.
    pub fn start_keepalived(&mut self) -> Result<usize> {
        for n in 0..3 {
            self.cluster.wait_turn(n)?;
            self.start_one_keepalived(n)?;
        }
        // Two rounds of the script.
        pause(Duration::from_secs(3));
        self.cluster.wait_ready()
    }

    /// Starts keepalived on host number `n`.
    pub fn start_one_keepalived(&mut self, n: usize) -> Result {
        let host = &self.cluster.hosts[n];
        let pid = host.dir().join("haproxy.pid");
        let script = host.write(
            "alive",
            &format!(
                "#!/bin/sh\nkill -0 \"$(cat {})\" && \
                 exec timeout 1 bash -c ': </dev/tcp/127.0.0.1/{PORT}'\n",
                pid.display()
            ),
        )?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&script, mode).map_err(Error::io("chmod a script"))?;
        let priority = u8::try_from(120 - 10 * n).unwrap_or(1);
        let mut instance = Instance::new(85, priority, &[&format!("{VIP}/24")]);
        instance.preempt = self.preempts;
        let track = format!(
            "vrrp_script alive {{\n  script \"{}\"\n  interval 1\n  timeout 1\n  fall 2\n  \
             rise 2\n}}\nvrrp_instance",
            script.display()
        );
        let tracked = "  track_script {\n    alive\n  }\n  virtual_ipaddress";
        let text = keepalived::config(host.name(), &[instance])
            .replace("global_defs {\n", "global_defs {\n  script_user root\n")
            .replacen("vrrp_instance", &track, 1)
            .replace("  virtual_ipaddress", tracked);
        let process = keepalived::start_with(host, &text)?;
        self.cluster.daemons[n] = Some(Daemon::Keepalived(process));
        Ok(())
    }

    /// Whether the database accepts a client that connects to the address.
    pub fn serves(&self) -> Result<bool> {
        postgresql::accepts_clients(&self.cluster.client, SocketAddr::from((VIP, PORT)))
    }

    /// Number of address changes so far.
    pub fn address_changes(&self) -> usize {
        self.cluster.watch.events().len()
    }

    /// The output of `vipctl explain` on host number `n`, with single spaces.
    pub fn explain(&mut self, n: usize) -> Result<String> {
        explain(&mut self.cluster, n)
    }

    /// Waits until a host other than number `old` holds the address alone. Returns its number, and
    /// the time since `from`.
    pub fn wait_moved(
        &self,
        old: usize,
        from: Stamp,
        within: Duration,
    ) -> Result<(usize, Duration)> {
        let new = self.cluster.wait_holder_but(Some(old), within)?;
        let took = Stamp::now().since(from);
        let alone = || Ok(self.cluster.holders()? == [new]);
        wait_until("one holder", Duration::from_secs(1), alone)?;
        Ok((new, took))
    }

    /// Result and verdict of the first check on host number `n`.
    pub fn check(&mut self, n: usize) -> Result<(String, Option<bool>)> {
        let check = &self.cluster.vipd(n).status()?["groups"][0]["checks"][0];
        let found = check["found"].as_str().unwrap_or_default().to_owned();
        Ok((found, check["verdict"].as_bool()))
    }

    /// Waits until the first check on host number `n` passes or fails.
    pub fn wait_verdict(&mut self, n: usize, passes: bool) -> Result {
        wait_until("a verdict", Duration::from_secs(10), || {
            Ok(self.check(n).is_ok_and(|(_, verdict)| verdict == Some(passes)))
        })?;
        Ok(())
    }
}

/// The output of `vipctl explain` on host number `n`, with single spaces.
pub fn explain(cluster: &mut ThreeNodes, n: usize) -> Result<String> {
    let printed = cluster.ctl(n, &["explain", GROUP])?;
    println!("{printed}");
    Ok(printed.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Asserts that `printed` contains all of `parts`.
///
/// # Panics
/// If a part is missing.
#[track_caller]
pub fn assert_contains(printed: &str, parts: &[&str]) {
    for part in parts {
        assert!(printed.contains(part), "{part:?} is not in: {printed}");
    }
}
