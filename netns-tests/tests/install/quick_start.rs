//! The README's quick start and the Ansible playbook, run as written on new, unfriendly hosts.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use netns_tests::guide::{self, block, blocks, document};
use netns_tests::nspawn::{Host as Machine, Rootfs};
use netns_tests::{Host, Lab, Result, Watch, http, side_by_side, wait_until};

use super::unfriendly::{self, open_firewall, type_line};

const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 34, 85));

/// Web servers that have a copy of the package, and a client.
struct WebServers {
    machines: Vec<Machine>,
    client: Host,
    watch: Watch,
    _lab: Lab,
}

impl WebServers {
    fn boot(label: &str, count: u8) -> Result<Self> {
        Self::boot_from(&unfriendly::root(), label, count)
    }

    fn boot_from(rootfs: &Rootfs, label: &str, count: u8) -> Result<Self> {
        let (lab, watch) = (Lab::new(label)?, Watch::new());
        let package = guide::package(lab.dir());
        let mut hosts = Vec::new();
        for n in 1..=count {
            let host = lab.host(&format!("web{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
            watch.follow(&host)?;
            hosts.push(host);
        }
        let machines = side_by_side(hosts.iter(), |host| unfriendly::boot(rootfs, host, &package));
        let client = lab.host("client", &["192.168.34.10/24"])?;
        Ok(Self { machines, client, watch, _lab: lab })
    }

    /// Waits until only one host has the address and answers the client there. Returns its index.
    fn holder(&self) -> Result<usize> {
        let mut name = String::new();
        wait_until("an answer by the only holder", Duration::from_secs(40), || {
            name = http::get(&self.client, (VIP, 80).into(), Duration::from_secs(1))?;
            Ok(self.watch.holders_now(VIP).into_iter().eq([name.clone()]))
        })?;
        Ok(self.machines.iter().position(|machine| machine.name() == name).expect("a host"))
    }
}

/// Runs the commands of a block in root's home directory, and returns their output.
fn run(machine: &Machine, block: &str) -> String {
    let mut output = String::new();
    for line in block.lines() {
        let command = line.trim_start_matches(['#', '$', ' ']);
        let printed = machine.sh(&format!("export HOME=/root; cd; {command}"));
        println!("{}# {command}\n{printed}", machine.name());
        output += &printed;
    }
    output
}

#[test]
fn two_hosts_with_nginx_serve_and_survive_a_drill() -> Result {
    let pair = WebServers::boot("quick", 2)?;
    let readme = document("README.md");
    let mut first = String::new();
    for (info, text) in blocks(&readme, "## Quick start") {
        let text = text.replace("$ ", "");
        match &*info {
            "console each" => {
                side_by_side(pair.machines.iter(), |machine| type_line(machine, &text));
            }
            "console web1" => {
                first = type_line(&pair.machines[0], &text);
                open_firewall(&pair.machines[0], &first);
            }
            "console web2" => {
                let line = format!("echo {} | {text}", token(&first, "web2"));
                open_firewall(&pair.machines[1], &type_line(&pair.machines[1], &line));
            }
            "console backup" => {
                let backup = 1 - pair.holder()?;
                type_line(&pair.machines[backup], &text.replace("drill", "drill --yes"));
                assert_eq!(pair.holder()?, backup);
                // The drill's own connections must not prevent a drain.
                let moved = pair.machines[backup]
                    .sh(&format!("vipctl wait; vipctl move lb web{}", 2 - backup));
                assert!(moved.contains("vipd reset none"), "{moved}");
            }
            _ => panic!("on which host? {info}"),
        }
    }
    let shown = block(&guide::all_blocks(&readme), "toml");
    let written = run(&pair.machines[0], "grep -v '^#' /etc/vipd/vipd.toml");
    assert_eq!(written, shown.trim_end());
    for machine in &pair.machines {
        run(machine, "vipctl wait\nvipctl doctor\nvipctl status || true");
    }

    let daily = guide::all_blocks(&document("docs/guides/proxies.md"));
    let holder = pair.holder()?;
    run(&pair.machines[holder], &block(&daily, "console reload"));
    assert_eq!(pair.holder()?, holder);
    let machine = &pair.machines[holder];
    run(machine, &block(&daily, "console standby").replace("web1", machine.name()));
    assert_eq!(pair.holder()?, 1 - holder);
    Ok(())
}

const INIT: &str = "sudo vipctl init --address 192.168.34.85";

fn token<'a>(printed: &'a str, host: &str) -> &'a str {
    printed.split_whitespace().find(|word| word.starts_with(&format!("{host}@"))).expect("a token")
}

fn join(machine: &Machine, printed: &str) {
    let line = format!("echo {} | sudo vipctl join", token(printed, machine.name()));
    open_firewall(machine, &type_line(machine, &line));
}

fn assert_refused(machine: &Machine, line: &str, cause: &str) {
    assert!(type_line(machine, &format!("! {line}")).contains(cause), "{cause}");
    assert_eq!(machine.sh("ls /etc/vipd; ! systemctl -q is-enabled vipd"), "allowed");
}

#[test]
fn a_pair_and_a_witness_join_after_each_usual_mistake() -> Result {
    let servers = WebServers::boot("tokens", 3)?;
    side_by_side(servers.machines.iter(), |machine| type_line(machine, "sudo dpkg -i *.deb"));
    let [one, two, witness] = &*servers.machines else { panic!("three hosts") };

    let first = type_line(
        one,
        &format!("{INIT} --start web2=192.168.34.133 --witness web3=192.168.34.134"),
    );
    let with = |token: &str| format!("echo {token} | sudo vipctl join");
    assert_refused(two, &with(token(&first, "web2")), "cannot connect to TCP port 8112");
    open_firewall(one, &first);
    let wrong = "web2@192.168.34.132:8112/00112233445566778899aabbccddeeff";
    assert_refused(two, &with(wrong), "does not know this token");
    assert_refused(
        two,
        &format!("{INIT} --start web1=192.168.34.132"),
        "vipd already runs on web1",
    );

    join(two, &first);
    assert_refused(witness, &with(&token(&first, "web2").replace("web2", "web3")), "already used");
    let renewed = type_line(one, "sudo vipctl node add web3 192.168.34.134");
    assert!(renewed.contains("ufw prepend allow from 192.168.34.134 to any port 8112"));
    join(witness, &renewed);
    servers.holder()?;
    one.wait_until("vipctl status");
    assert!(one.sh("! vipctl node add web2 192.168.34.133 2>&1").contains("vipd runs there"));
    Ok(())
}

#[test]
fn a_third_host_joins_with_its_first_token_after_each_failure() -> Result {
    let servers = WebServers::boot("again", 3)?;
    side_by_side(servers.machines.iter(), |machine| type_line(machine, "sudo dpkg -i *.deb"));
    let [one, two, three] = &*servers.machines else { panic!("three hosts") };
    let first = type_line(one, &format!("{INIT} --start web2=192.168.34.133"));
    open_firewall(one, &first);
    join(two, &first);

    let invitation = type_line(one, "sudo vipctl node add web3 192.168.34.134");
    let (for_members, for_new_host) = invitation.split_once("If web3 runs ufw").expect("its rules");
    open_firewall(one, for_members);
    open_firewall(two, for_members);
    let line = format!("echo {} | sudo vipctl join", token(&invitation, "web3"));

    // Its address is a lease, and its `mkdir` lacks an option, as that of early uutils does.
    three.sh("ip address change 192.168.34.134/24 dev eth0 valid_lft 9000 preferred_lft 9000");
    three.sh("cp /bin/mkdir /bin/mkdir.gnu");
    let mkdir = b"#!/bin/sh\n[ \"$1\" != -Z ] && exec /bin/mkdir.gnu \"$@\"\n";
    three.write("/usr/bin/mkdir", mkdir, 0o755).expect("a file");

    // The rules are forgotten.
    let printed = type_line(three, &format!("! {line}"));
    assert!(printed.contains("192.168.34.134, the address of this host, is a lease"), "{printed}");
    assert!(printed.contains("cannot connect to TCP port 8112 of this host"), "{printed}");
    assert_eq!(three.sh("ls /etc/vipd; ! systemctl -q is-enabled vipd"), "allowed");
    let mut rules = printed.lines().filter(|line| line.starts_with("  sudo ufw"));
    assert!(
        rules.clone().count() > 0 && rules.all(|rule| for_new_host.contains(rule)),
        "{printed}"
    );
    open_firewall(three, for_new_host);

    // Another host cannot take the file, which shows only after vipd has started here.
    two.sh("ufw prepend deny proto tcp to any port 8112");
    assert!(type_line(three, &format!("! {line}")).contains("with the same token"));
    three.sh("! systemctl -q is-active vipd && ! systemctl -q is-enabled vipd");
    two.sh("ufw delete deny proto tcp to any port 8112");

    type_line(three, &line);
    three.sh("vipctl wait; test ! -e /run/vipd-join; mountpoint /run/vipd-bpf");
    Ok(())
}

#[test]
fn a_second_init_is_refused_and_a_renamed_host_serves_unless_it_is_a_clone() -> Result {
    let servers = WebServers::boot("renamed", 2)?;
    side_by_side(servers.machines.iter(), |machine| type_line(machine, "sudo dpkg -i *.deb"));
    let [one, two] = &*servers.machines else { panic!("two hosts") };

    type_line(one, &format!("{INIT} web2=192.168.34.133"));
    let before_start = one.sh("vipctl doctor || true");
    assert!(!before_start.contains("not on a BPF file system"), "{before_start}");
    one.sh("systemctl start vipd");
    assert_eq!(servers.holder()?, 0);
    assert_refused(two, &format!("{INIT} web1=192.168.34.132"), "web1 already serves");

    one.sh("systemctl stop vipd; hostname shop1");
    two.sh("ip address add 192.168.34.132/24 dev eth0");
    one.sh("systemctl start --no-block vipd");
    one.wait_until("journalctl -u vipd | grep -q 'does not run as web1'");
    two.sh("ip address del 192.168.34.132/24 dev eth0");
    assert_eq!(servers.holder()?, 0);
    one.sh("vipctl status | grep host-renamed; vipctl check");
    Ok(())
}

#[test]
fn the_playbook_sets_up_two_hosts_and_changes_nothing_the_second_time() -> Result {
    playbook_sets_up_two_hosts(&unfriendly::root(), "core 2.14")
}

#[test]
fn the_playbook_works_with_the_ansible_of_debian_13() -> Result {
    playbook_sets_up_two_hosts(&unfriendly::root_of_debian_13(), "core 2.19")
}

#[test]
fn the_playbook_sets_up_two_hosts_with_haproxy() -> Result {
    let pair = WebServers::boot("ansible-haproxy", 2)?;
    for machine in &pair.machines {
        unfriendly::allow_root_ssh(machine);
        machine.sh(
            "cp /home/admin/*.deb /root/; ufw disable
             sed -i '/\\[::\\]/d; s/listen 80/listen 8000/' /etc/nginx/sites-enabled/default; systemctl restart nginx
             printf 'listen site\\n bind :80\\n server a 127.0.0.1:8000 check\\n' >>/etc/haproxy/haproxy.cfg
             systemctl enable --now haproxy",
        );
    }

    let controller = &pair.machines[0];
    controller.sh("echo 'password of the test' >/root/.vault-password");
    let page = blocks(&document("docs/guides/hosts.md"), "## Ansible");
    for step in ["files", "haproxy", "key", "play"] {
        run(controller, &block(&page, &format!("console {step}")));
    }
    pair.machines.iter().try_for_each(crate::common::wait_ok_and_safe)?;

    // Only the check of the admin socket finds a holder without servers.
    let holder = pair.holder()?;
    pair.machines[holder].sh("systemctl stop nginx");
    assert_eq!(pair.holder()?, 1 - holder);
    Ok(())
}

fn playbook_sets_up_two_hosts(rootfs: &Rootfs, version: &str) -> Result {
    let pair = WebServers::boot_from(rootfs, "ansible", 2)?;
    for machine in &pair.machines {
        unfriendly::allow_root_ssh(machine);
        machine.sh("cp /home/admin/*.deb /root/; ufw disable");
    }
    let controller = &pair.machines[0];
    assert!(run(controller, "ansible --version").contains(version));
    controller.sh("echo 'password of the test' >/root/.vault-password");
    let page = blocks(&document("docs/guides/hosts.md"), "## Ansible");
    run(controller, &block(&page, "console files"));
    run(controller, &block(&page, "console key"));

    let first = run(controller, &block(&page, "console play"));
    assert!(!first.contains("changed=0"), "{first}");
    let holder = pair.holder()?;
    let second = run(controller, &block(&page, "console play"));
    assert_eq!(second.matches("changed=0").count(), 2, "{second}");
    assert_eq!(pair.holder()?, holder);

    playbook_allows_only_the_hook_for_mail(&pair, &block(&page, "console play"));
    playbook_hides_a_webhook(&pair, &block(&page, "console play"));
    assert_eq!(pair.holder()?, holder);
    Ok(())
}

fn playbook_allows_only_the_hook_for_mail(pair: &WebServers, play: &str) {
    let controller = &pair.machines[0];
    for machine in &pair.machines {
        machine.sh("printf '#!/bin/sh\\ncat >>/root/mails\\n' >/usr/local/sbin/sendmail
                    chmod 755 /usr/local/sbin/sendmail");
    }
    let hook = |run| format!("[[hook]]\nrun = [{run}]\nuser = 'root'\non = ['alert']\n");
    let hooks = hook("'/usr/lib/vipd/mail', 'ops@example.com'") + &hook("'/bin/true'");
    controller.sh(&format!("cp /root/vipd.toml /root/plain; echo \"{hooks}\" >>/root/vipd.toml"));

    assert!(run(controller, play).contains("root has not allowed it"));
    for machine in &pair.machines {
        machine.sh("vipctl hook mail; grep -q TEST /root/mails");
        let allowed = machine.sh("cat /etc/vipd/allowed");
        assert_eq!(allowed.trim(), "script root /usr/lib/vipd/mail ops@example.com");
    }
    controller.sh("cp /root/plain /root/vipd.toml");
}

/// Neither the token nor the cluster key is left where an ordinary user can read it.
fn playbook_hides_a_webhook(pair: &WebServers, play: &str) {
    const TOKEN: &str = "quince-0815-medlar";
    let controller = &pair.machines[0];
    let hook = format!("[[hook]]\nurl = 'http://127.0.0.1:9/hooks/{TOKEN}'\non = ['alert']");
    controller.sh(&format!("echo \"{hook}\" >>/root/vipd.toml"));
    run(controller, "ansible-vault encrypt --vault-password-file ~/.vault-password vipd.toml");

    let printed = run(controller, &format!("{} --diff", play.trim_end()));
    assert!(!printed.contains(TOKEN), "{printed}");

    for machine in &pair.machines {
        machine.sh(&format!("grep -q {TOKEN} /etc/vipd/vipd.toml; vipctl check"));
        let readable = machine.sh(&format!(
            "runuser -u admin -- grep -rlsF -D skip -e {TOKEN} -e \"$(head -n1 /etc/vipd/secret)\" \
             /etc /tmp /var/tmp /var/log /var/lib/vipd /run/vipd* /home /root || true"
        ));
        assert_eq!(readable, "");
    }
}
