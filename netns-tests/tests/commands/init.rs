//! What `vipctl init` finds on a host with a real systemd, and what it writes.

use netns_tests::nspawn::{Host as Machine, SERVICE};
use netns_tests::{Lab, Result};

/// Stands for Patroni or a web server, on the address and the port of its arguments.
const SERVER: &str = "#!/usr/bin/python3
import http.server as h, os, sys
class Replica(h.BaseHTTPRequestHandler):
    def do_GET(self):
        is_standby = self.path == '/cluster' and os.path.exists('/run/standby')
        self.send_error(200, explain='standby_leader') if is_standby else self.send_error(503)
h.HTTPServer((sys.argv[1], int(sys.argv[2])), Replica).serve_forever()
";

/// Runs `init`, whose output or file must contain each of the `expected` texts.
#[track_caller]
fn init(machine: &Machine, options: &str, expected: &[&str]) -> String {
    let found = machine.sh(&format!(
        "rm -f /etc/vipd/vipd.toml; vipctl init --address 192.168.34.85 --vrid 85 \
         hap2=192.168.34.133 {options}; cat /etc/vipd/vipd.toml"
    ));
    for text in expected {
        assert!(found.contains(text), "no {text:?} in:\n{found}");
    }
    found
}

fn serve(machine: &Machine, unit: &str, ip: &str, port: u16) {
    machine.write(&format!("/opt/{unit}"), SERVER.as_bytes(), 0o755).expect("a file");
    machine.sh(&format!("systemd-run --unit {unit} /opt/{unit} {ip} {port}"));
    machine.wait_until(&format!("ss -ltn | grep -q :{port}"));
}

#[test]
fn init_watches_what_runs_on_the_host() -> Result {
    let lab = Lab::new("init")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let netns = format!("/run/netns/{}", host.namespace());
    let machine = Machine::boot("hap1", Some(&netns)).expect("a host");
    machine.install(&SERVICE).and_then(|()| machine.install_programs()).expect("the files");
    machine.sh("systemd-sysusers; cp /etc/haproxy/haproxy.cfg /root/stock");
    let frontend = |lines: &str| {
        machine.sh(&format!(
            "echo 'frontend front\n{lines}' | cat /root/stock - >/etc/haproxy/haproxy.cfg; \
             systemctl reset-failed; systemctl restart haproxy || systemctl stop haproxy"
        ));
    };

    init(&machine, "", &["warning: nobody answers at 192.168.34.133"]);
    let _peer = lab.host("hap2", &["192.168.34.133/24"])?;

    // vipd may not use the admin socket yet.
    frontend("bind :5000");
    init(&machine, "", &["\n[cluster]\n", "\nport = 5000\ntest-port = 5000", "passes"]);
    frontend("bind :5000\nmode tcp");
    let advice = "`stats socket /run/haproxy/admin.sock` have `mode 660 group haproxy`";
    let progress = "\nprogress = \"haproxy.service\"\nport = 5000";
    assert!(
        !init(&machine, "", &[progress, "on a backup", advice, "try-restart haproxy"])
            .contains("test-port")
    );

    machine.sh("mkdir /etc/lb; echo 'frontend more\nbind :81' >/etc/lb/more.cfg");
    machine.sh("echo 'EXTRAOPTS=\"-f /etc/lb\"' >/etc/default/haproxy");
    frontend("bind 192.168.34.85:80 transparent");
    let everywhere = ["{ unit = \"haproxy.service\" }", "\nport = 80\ntest-port = 81"];
    assert!(!init(&machine, "", &everywhere).contains("restart-proxy"));
    machine.sh("rm /etc/default/haproxy");

    machine.sh("usermod -a -G haproxy vipd");
    let socket = "\nhaproxy = \"/run/haproxy/admin.sock\"";
    assert!(!init(&machine, "", &[socket, "\nport = 80", "passes"]).contains("warning"));
    frontend("bind :80\nbackend far\nsource 192.168.34.85");
    init(&machine, "", &["admin.sock\"\neffect = \"warn\"", "as its `source`", "\ntest-port = 80"]);
    assert!(!machine.sh("vipctl doctor || true").contains("`source`"));
    machine
        .sh("sed -i /^effect/d /etc/vipd/vipd.toml; (vipctl doctor || true) | grep -q '`source`'");
    frontend("bind 192.168.34.85:5000");
    init(&machine, "", &[socket, "run = \"active\"", "systemctl disable haproxy"]);
    machine.sh("systemctl stop haproxy; cp /root/stock /etc/haproxy/haproxy.cfg");
    init(&machine, "", &[socket, "{ unit = \"haproxy.service\" }"]);

    machine.sh("echo 'frontend unused\nbind :80' >>/etc/haproxy/haproxy.cfg");
    serve(&machine, "nginx", "0.0.0.0", 8080);
    init(&machine, "", &["{ unit = \"nginx.service\" }", "\nport = 8080"]);
    serve(&machine, "varnish", "0.0.0.0", 6081);
    init(&machine, "", &["nothing is watched", "nginx.service (runs), varnish", "--proxy"]);
    assert!(machine.sh("vipctl doctor || true").contains("warning  check: nothing is watched"));
    serve(&machine, "caddy", "0.0.0.0", 443);
    assert!(!init(&machine, "", &["caddy.service\"\nport = 443\ntest-port"]).contains("warning"));
    init(&machine, "--proxy unbound", &["interface-automatic: yes"]);
    serve(&machine, "own", "127.0.0.1", 81);
    init(&machine, "--proxy own", &["echo 'unit own.service'", "listens only on 127.0.0.1:81"]);
    serve(&machine, "single", "192.168.34.132", 445);
    init(&machine, "--proxy single", &["listens only on 192.168.34.132:445", "\nport = 445"]);
    let diagnosis = machine.sh("vipctl doctor || true");
    assert!(diagnosis.contains("single.service listens only on"), "{diagnosis}");

    serve(&machine, "patroni", "192.168.34.132", 8009);
    let check = "[\"http://192.168.34.133:8009\"]\neffect = \"require\"\nnodes = [\"hap2\"]";
    assert!(!init(&machine, "", &[check]).contains("proxy ="));
    machine.sh("touch /run/standby");
    init(&machine, "", &["role = \"standby-leader\"", "When you promote it"]);

    let _printer = lab.host("printer", &["192.168.34.85/24"])?;
    init(&machine, "--proxy absent.service", &["has no absent.service", "another machine has"]);
    Ok(())
}
