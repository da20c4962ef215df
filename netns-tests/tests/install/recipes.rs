//! The files of `conf/recipes`, applied to running hosts with nginx: a client sees what each recipe
//! promises, and each ends in OK and Safe. certbot does not run; a server on its port stands in for it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use netns_tests::guide::{self, block, blocks, document};
use netns_tests::nspawn::{Host as Machine, Rootfs};
use netns_tests::{Host, Lab, Result, http, side_by_side, wait_until};

use super::unfriendly::{self, type_line};
use crate::common::{wait_ok_and_safe, wait_status};

const FIRST: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 34, 85));
const SECOND: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 34, 86));
const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x85));
const WEB1: usize = 0;
const WEB2: usize = 1;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const MOVE_TIMEOUT: Duration = Duration::from_mins(1);

const KEY: &str = "/etc/vipd/secret";
const TLS_SITE: &str = "server {
    listen 443 ssl;
    ssl_certificate /etc/nginx/site.pem;
    ssl_certificate_key /etc/nginx/site.key;
    root /var/www/html;
}";
const FAKE_CERTBOT: &str = "server { listen 8402; return 200 proof; }";

fn recipe_file(name: &str) -> String {
    document(&format!("conf/recipes/{name}.toml"))
}

/// The first code block with this info string in a recipe, without its prompt.
fn recipe_block(heading: &str, info: &str) -> String {
    let all = blocks(&document("docs/guides/recipes.md"), heading);
    block(&all, info).trim_start_matches("$ ").to_owned()
}

fn write(machine: &Machine, path: &str, text: &str) {
    machine.write(path, text.as_bytes(), 0o644).expect("a file");
}

/// Web servers that run vipd, and a client.
struct Cluster {
    machines: Vec<Machine>,
    hosts: Vec<Host>,
    client: Host,
    _lab: Lab,
}

impl Cluster {
    fn start(label: &str, count: u8, file: &str) -> Result<Self> {
        Self::start_from(&unfriendly::root(), label, count, file)
    }

    fn start_from(rootfs: &Rootfs, label: &str, count: u8, file: &str) -> Result<Self> {
        let lab = Lab::new(label)?;
        let package = guide::package(lab.dir());
        let add_host = |name: &str, n: u8| {
            lab.host(name, &[&format!("192.168.34.{n}/24"), &format!("2001:db8::{n}/64")])
        };
        let hosts = (1..=count).map(|n| add_host(&format!("web{n}"), 131 + n));
        let hosts = hosts.collect::<Result<Vec<_>>>()?;
        let client = add_host("client", 10)?;
        let machines = side_by_side(hosts.iter(), |host| unfriendly::boot(rootfs, host, &package));

        side_by_side(machines.iter(), |machine| {
            type_line(machine, "sudo dpkg -i *.deb");
            machine.sh("ufw allow 8112; ufw allow to 224.0.0.18");
        });
        machines[WEB1].sh(&format!("vipctl keygen {KEY}"));
        for machine in &machines {
            machine.copy_in(&machines[WEB1].path(KEY), KEY, 0o600).expect("a copy of the key");
            write(machine, "/etc/vipd/vipd.toml", file);
            machine.sh("systemctl enable --now vipd");
        }
        Ok(Self { machines, hosts, client, _lab: lab })
    }

    fn wait_ready(&self) {
        side_by_side(self.machines.iter(), |machine| machine.sh("vipctl wait"));
    }

    fn wait_ok_and_safe(&self) -> Result {
        self.machines.iter().try_for_each(wait_ok_and_safe)
    }

    fn apply(&self, recipe: &str) {
        self.wait_ready();
        write(&self.machines[WEB1], "/home/admin/new.toml", &recipe_file(recipe));
        type_line(&self.machines[WEB1], "sudo vipctl apply --yes new.toml");
    }

    /// The host that answers the client at this address now.
    fn responder(&self, address: IpAddr) -> Result<Option<usize>> {
        let name = http::get(&self.client, (address, 80).into(), REQUEST_TIMEOUT)?;
        Ok(self.hosts.iter().position(|host| host.name() == name))
    }

    /// Waits until any host answers at the first address, and returns it.
    fn holder(&self) -> Result<usize> {
        let mut holder = None;
        wait_until("an answer", MOVE_TIMEOUT, || {
            holder = self.responder(FIRST)?;
            Ok(holder.is_some())
        })?;
        Ok(holder.expect("a host has answered"))
    }

    fn wait_served_by(&self, host: usize, addresses: &[IpAddr]) -> Result {
        for &address in addresses {
            let what = format!("an answer by {} at {address}", self.hosts[host].name());
            wait_until(&what, MOVE_TIMEOUT, || Ok(self.responder(address)? == Some(host)))
                .inspect_err(|_| self.print_journals())?;
        }
        Ok(())
    }

    fn print_journals(&self) {
        for machine in &self.machines {
            println!("{}", machine.sh("journalctl -u vipd -n 40 -o short-precise"));
        }
    }

    /// Stops nginx on one host of a pair until the other one serves these addresses.
    fn fail_over(&self, from: usize, addresses: &[IpAddr]) -> Result {
        self.wait_ok_and_safe()?;
        self.machines[from].sh("systemctl stop nginx");
        self.wait_served_by(1 - from, addresses)?;
        self.machines[from].sh("systemctl start nginx; vipctl cleanup");
        self.wait_ok_and_safe()
    }
}

#[test]
fn a_pair_keeps_the_promise_of_each_recipe() -> Result {
    let file_of_init = block(&guide::all_blocks(&document("README.md")), "toml");
    let pair = Cluster::start("recipes", 2, &file_of_init)?;

    added_address_moves_with_the_first(&pair, "second-address", SECOND)?;
    for machine in &pair.machines {
        type_line(machine, &recipe_block("## IPv6", "console"));
    }
    added_address_moves_with_the_first(&pair, "ipv6", IPV6)?;

    failing_script_moves_the_address(&pair)?;
    address_returns_to_the_preferred_host(&pair)?;
    each_host_serves_one_address(&pair)?;
    backup_gets_its_challenge_and_warns_of_its_certificate(&pair)
}

fn added_address_moves_with_the_first(pair: &Cluster, recipe: &str, added: IpAddr) -> Result {
    pair.apply(recipe);
    pair.wait_ready();

    let holder = pair.holder()?;
    pair.wait_served_by(holder, &[added])?;
    pair.fail_over(holder, &[FIRST, added])
}

fn failing_script_moves_the_address(pair: &Cluster) -> Result {
    let heading = "## A script as a check";
    for machine in &pair.machines {
        write(machine, "/home/admin/check-site", &recipe_block(heading, "sh"));
        type_line(machine, &recipe_block(heading, "console"));
    }
    pair.apply("script-check");
    pair.wait_ready();

    let holder = pair.holder()?;
    let machine = &pair.machines[holder];
    machine.sh("mv /var/www/html/index.html /root/");
    pair.wait_served_by(1 - holder, &[FIRST])?;
    machine.wait_until("vipctl status --json | grep -q 'the site is missing'");
    machine.sh("mv /root/index.html /var/www/html/");
    pair.wait_ok_and_safe()
}

fn address_returns_to_the_preferred_host(pair: &Cluster) -> Result {
    pair.apply("preferred-host");
    pair.wait_served_by(WEB2, &[FIRST])?;

    pair.fail_over(WEB2, &[FIRST])?;
    pair.wait_served_by(WEB2, &[FIRST])
}

fn each_host_serves_one_address(pair: &Cluster) -> Result {
    pair.apply("two-active-hosts");
    pair.wait_served_by(WEB1, &[FIRST])?;
    pair.wait_served_by(WEB2, &[SECOND])?;

    pair.fail_over(WEB1, &[FIRST, SECOND])?;
    pair.wait_served_by(WEB1, &[FIRST])?;
    pair.wait_served_by(WEB2, &[SECOND])
}

fn backup_gets_its_challenge_and_warns_of_its_certificate(pair: &Cluster) -> Result {
    let index = pair.holder()?;
    let (holder, backup) = (&pair.machines[index], &pair.machines[1 - index]);
    let site = recipe_block("## HTTPS and certbot", "nginx") + TLS_SITE;
    // Like certbot, it is no part of the proxy.
    let certbot =
        format!("pid /run/certbot.pid; daemon off; events {{}} http {{ {FAKE_CERTBOT} }}");
    write(backup, "/etc/certbot.conf", &certbot);
    backup.sh("systemd-run -u certbot nginx -c /etc/certbot.conf");
    for (machine, days) in [(holder, 90), (backup, 1)] {
        write(machine, "/etc/nginx/conf.d/site.conf", &site);
        machine.sh("rm /etc/nginx/sites-enabled/default; ufw allow 443,8402/tcp");
        renew_certificate(machine, days);
        machine.wait_until("ss -ltn | grep -q ':443 '");
    }
    pair.apply("https");

    backup.wait_until("vipctl status --json | grep -q 'Certificate will expire'");
    let request =
        format!(r"printf 'GET / HTTP/1.0\r\n\r\n' | openssl s_client -quiet -connect {FIRST}:443");
    let answer = pair.client.run(&["sh", "-c", &request])?;
    assert!(answer.stdout.ends_with(holder.name().as_bytes()), "{answer:?}");

    // nginx tries the hosts in turn, so one request might reach the backup by chance.
    let path = "/.well-known/acme-challenge/token";
    for _ in 0..4 {
        let proof = http::get_path(&pair.client, (FIRST, 80).into(), path, 5 * REQUEST_TIMEOUT)?;
        assert_eq!(proof, "proof");
    }

    // A check that only warns leaves the backup ready.
    wait_status(holder, "Safe if")?;
    backup.sh("systemctl stop certbot");
    renew_certificate(backup, 90);
    pair.wait_ok_and_safe()
}

fn renew_certificate(machine: &Machine, days: u32) {
    machine.sh(&format!(
        "cd /etc/nginx
         openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=www.example.com -days {days} \
         -keyout site.key -out site.pem
         systemctl reload nginx"
    ));
}

#[test]
fn a_pair_with_haproxy_gets_its_certificates_and_serves_https() -> Result {
    const HEADING: &str = "## HTTPS with HAProxy";
    const SITE: &str =
        "listen site\n bind :443 ssl crt /etc/haproxy/site.pem\n server a 127.0.0.1:8000 check\n";

    let pair = Cluster::start("haproxy", 2, &document("conf/ansible/vipd.toml"))?;
    let commands = recipe_block(HEADING, "console");
    let install = commands.lines().next().expect("a command");
    for machine in &pair.machines {
        write(machine, "/root/sections", &recipe_block(HEADING, "haproxy"));
        write(machine, "/home/admin/deploy-certificate", &recipe_block(HEADING, "sh"));
        type_line(machine, install);
        machine.sh(
            "systemctl stop vipd; sed -i '/\\[::\\]/d; s/listen 80/listen 8000/' /etc/nginx/sites-enabled/default
             systemctl restart nginx; ufw allow 443,8402/tcp
             cat /root/sections >>/etc/haproxy/haproxy.cfg; systemctl enable --now haproxy",
        );

        machine.sh("mkdir /root/lineage; cd /root/lineage
             openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=www.example.com -days 90 \
             -keyout privkey.pem -out fullchain.pem
             RENEWED_LINEAGE=$PWD /usr/local/sbin/deploy-certificate");
        write(machine, "/root/sections", SITE);
        write(machine, "/etc/vipd/vipd.toml", &recipe_file("https-haproxy"));
        machine.sh("cat /root/sections >>/etc/haproxy/haproxy.cfg; systemctl restart haproxy");
    }
    pair.machines.iter().for_each(|machine| drop(machine.sh("systemctl start vipd")));
    pair.wait_ready();
    pair.wait_ok_and_safe()?;

    let request =
        format!(r"printf 'GET / HTTP/1.0\r\n\r\n' | openssl s_client -quiet -connect {FIRST}:443");
    let answer = pair.client.run(&["sh", "-c", &request])?;
    assert!(answer.stdout.starts_with(b"HTTP/1.1 200"), "{answer:?}");

    // HAProxy tries the hosts in turn, so one request might reach the right one by chance.
    let certbot =
        format!("pid /run/certbot.pid; daemon off; events {{}} http {{ {FAKE_CERTBOT} }}");
    for machine in &pair.machines {
        write(machine, "/etc/certbot.conf", &certbot);
        machine.sh("systemd-run -u certbot nginx -c /etc/certbot.conf");
        machine.wait_until("ss -ltn | grep -q ':8402 '");
        for _ in 0..4 {
            let path = "/.well-known/acme-challenge/token";
            let proof =
                http::get_path(&pair.client, (FIRST, 80).into(), path, 5 * REQUEST_TIMEOUT)?;
            assert_eq!(proof, "proof");
        }
        machine.sh("systemctl stop certbot");
    }
    pair.wait_ok_and_safe()
}

#[test]
fn a_pair_with_two_services_is_safe() -> Result {
    let file = recipe_file("web-and-dns");
    let pair = Cluster::start_from(&unfriendly::root_with_dns(), "two-services", 2, &file)?;

    pair.holder()?;
    pair.wait_ok_and_safe()
}

#[test]
fn the_last_of_three_hosts_serves_after_two_crashes() -> Result {
    let with_lease = recipe_file("last-host").replace("safety = \"vrrp\"\n", "");
    let mut cluster = Cluster::start("lasthost", 3, &with_lease)?;
    cluster.wait_ready();
    let holder = cluster.holder()?;

    cluster.apply("last-host");
    cluster.wait_ok_and_safe()?;
    assert_eq!(cluster.holder()?, holder);

    for crashed in [holder, (holder + 1) % 3] {
        // The network namespace outlives the machine, and would still answer ARP.
        cluster.hosts[crashed].cut()?;
        cluster.machines[crashed].lose_power();
    }
    cluster.wait_served_by((holder + 2) % 3, &[FIRST])
}
