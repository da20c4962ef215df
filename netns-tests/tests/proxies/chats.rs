//! The hooks of `vipctl init --alert URL` against stand-ins for the chats. No real chat is asked.

use std::fs;
use std::path::PathBuf;

use netns_tests::nspawn::Host as Machine;
use netns_tests::{Error, Proc, Result, guide, run, wait_until};

use super::site::{Site, TIMEOUT};

pub(super) const NGINX: &str = "
echo 'events {} http { server { listen 80; return 204; } }' >/etc/nginx/nginx.conf
systemctl enable --now nginx; systemctl reload nginx";

const URLS: [&str; 9] = [
    "https://hooks.slack.com/services/T0/B0/s3cr3t",
    "https://mattermost.test/hooks/s3cr3t",
    "http://rocket.test/hooks/1/s3cr3t",
    "https://discord.com/api/webhooks/1/s3cr3t",
    "https://prod-1.logic.azure.com/workflows/1/triggers/manual/paths/invoke?sig=s3cr3t",
    "https://chat.googleapis.com/v1/spaces/A/messages?key=k&token=s3cr3t",
    "https://api.telegram.org/bot1:s3cr3t/sendMessage?chat_id=5",
    "https://ntfy.sh/s3cr3t",
    "https://gotify.test/message?token=s3cr3t",
];

fn names() -> impl Iterator<Item = &'static str> {
    URLS.into_iter().map(|url| url.split('/').nth(2).expect("a host"))
}

/// The stand-ins and the web proxy, on the client's machine.
pub(super) struct Chats {
    certificate: PathBuf,
    log: PathBuf,
    _server: Proc,
}

impl Chats {
    pub(super) fn start(site: &Site) -> Result<Self> {
        let names = names().map(|name| format!("DNS:{name}")).collect::<Vec<_>>().join(",");
        let command = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - \
             -subj /CN=chats -addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
        );
        let pem = run::stdout(&command.split_whitespace().collect::<Vec<_>>())?;

        let client = &site.client;
        let certificate = client.write("chats.pem", &pem)?;
        let (script, log) =
            (client.write("chats.py", include_str!("chats.py"))?, client.write("log", "")?);
        let paths = [&script, &certificate, &log].map(|path| path.display().to_string());
        let server = client.spawn("chats", &["python3", &paths[0], &paths[1], &paths[2]])?;

        let chats = Self { certificate, log, _server: server };
        chats.wait_for("ready")?;
        Ok(chats)
    }

    pub(super) fn log(&self) -> Result<String> {
        fs::read_to_string(&self.log).map_err(Error::io("read what the chats show"))
    }

    pub(super) fn wait_for(&self, part: &str) -> Result {
        wait_until(part, 2 * TIMEOUT, || Ok(self.log()?.contains(part))).map(drop)
    }

    /// Sends a test alert to each chat. Returns the lines that this adds to the log.
    fn test_all(&self, machine: &Machine) -> Result<String> {
        let before = self.log()?.len();
        machine.sh("for n in '' 2 3 4 5 6 7 8 9; do vipctl hook webhook$n; done");

        let shown = self.log()?.split_off(before);
        for name in names() {
            assert!(shown.contains(&format!("{name} shows TEST: alerts about lb")), "{shown}");
        }
        Ok(shown)
    }
}

#[test]
fn each_chat_shows_the_test_alert_also_through_a_web_proxy() -> Result {
    let options = URLS.map(|url| format!("--alert '{url}'")).join(" ");
    let site = Site::with_options("chats", 2, NGINX, &options)?;
    let (chats, machine) = (Chats::start(&site)?, &site.machines[0]);

    let manual = guide::document("docs/guides/monitoring.md");
    for line in machine.sh("grep '^body' /etc/vipd/vipd.toml").lines() {
        assert!(manual.contains(line), "the manual lacks {line}");
    }

    // The first address of one name is silent, and the authority is installed only after a failure.
    site.hosts[0].ip("neigh add 192.168.34.140 lladdr 02:00:00:00:00:99 dev eth0")?;
    let all = names().collect::<Vec<_>>().join(" ");
    machine.sh(&format!(
        "echo 'multi on' >/etc/host.conf; mkdir -p /etc/ssl/certs
         printf '192.168.34.140 hooks.slack.com\\n192.168.34.10 %s\\n' '{all}' >>/etc/hosts"
    ));
    let other = run::stdout(&["openssl", "x509", "-in", "/etc/ssl/certs/ca-certificates.crt"])?;
    let trust = |pem: &[u8]| machine.write("/etc/ssl/certs/ca-certificates.crt", pem, 0o644);
    trust(other.as_bytes()).expect("an authority");
    machine.sh("! vipctl hook webhook2");
    trust(&fs::read(&chats.certificate).expect("the certificate")).expect("an authority");
    assert!(!chats.test_all(machine)?.contains("proxy"));

    machine.sh(
        "sed -i '/slack/d' /etc/hosts; echo '192.168.34.10 gotify.test' >>/etc/hosts
         mkdir -p /etc/systemd/system/vipd.service.d; at=http://vipd:pr0xypass@192.168.34.10:3128
         printf '[Service]\\nEnvironment=https_proxy=%s http_proxy=%s no_proxy=gotify.test\\n' $at $at \
             >/etc/systemd/system/vipd.service.d/proxy.conf
         systemctl daemon-reload; systemctl restart vipd",
    );
    let shown = chats.test_all(machine)?;
    for name in names() {
        assert_eq!(
            shown.contains(&format!("proxy passes {name}")),
            name != "gotify.test",
            "{shown}"
        );
    }

    let said = machine.sh("journalctl -u vipd; vipctl events; vipctl hook");
    assert!(!said.contains("s3cr3t") && !said.contains("pr0xypass"), "{said}");
    Ok(())
}

#[test]
fn apply_hides_a_new_secret_url_on_every_host() -> Result {
    let site = Site::with("secret-url", 2, NGINX, "")?;
    site.machines[0].sh(&format!(
        "printf '[[hook]]\\nurl = \"{}\"\\non = [\"alert\"]\\n' >>/etc/vipd/vipd.toml; vipctl apply --yes",
        URLS[0]
    ));
    for machine in &site.machines {
        assert_eq!(machine.sh("stat -c '%a %G' /etc/vipd/vipd.toml").trim(), "640 vipd");
        machine.sh("systemctl restart vipd; vipctl wait");
    }
    Ok(())
}
