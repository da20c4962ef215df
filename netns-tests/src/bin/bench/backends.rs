//! What it costs to compare many backends of HAProxy.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use netns_tests::cluster::{Cluster, wait_condition};
use netns_tests::config::{Config, Group, Safety};
use netns_tests::peer::backend::Backend;
use netns_tests::peer::haproxy;
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::KEY;
use netns_tests::usage::{Usage, cpu_percent};
use netns_tests::{Error, Host, Proc, Result, pause, wait_until};

use crate::idle::{REPETITIONS, START_UP, number, windows};
use crate::measure::{Measure, PERCENT, Table};
use crate::progress::Progress;

const COUNTS: [usize; 3] = [30, 300, 3000];
/// Up to so many backends, the limits of an idle holder apply.
const USUAL: usize = 300;
/// The application behind one backend, and that behind all others.
const PORTS: [u16; 2] = [8000, 8001];
const TIMEOUT: Duration = Duration::from_secs(30);

/// Measures the holder while all servers are up, and after it alone has lost all but one.
pub(crate) fn measure(window: Duration, progress: &Progress) -> Result<Table> {
    let mut rows = Vec::new();
    for count in COUNTS {
        progress.show(&format!("{count} backends"));
        let cluster = Cluster::new("backends")?;
        let _of_backup =
            [Backend::start(&cluster.hap2, PORTS[0])?, Backend::start(&cluster.hap2, PORTS[1])?];
        let [_lasting, lost] =
            [Backend::start(&cluster.hap1, PORTS[0])?, Backend::start(&cluster.hap1, PORTS[1])?];
        let _proxies = [start_haproxy(&cluster.hap1, count)?, start_haproxy(&cluster.hap2, count)?];

        let mut holder = start_vipd(&cluster, &cluster.hap1)?;
        holder.wait_role("postgres", "active", TIMEOUT)?;
        let _backup = start_vipd(&cluster, &cluster.hap2)?;
        pause(START_UP);
        rows.extend(costs(&holder, count, "up", window));

        drop(lost);
        wait_condition(&holder, "backend-down", TIMEOUT)?;
        rows.extend(costs(&holder, count, "lost", window));
    }
    Ok(Table::new(format!("The holder of a pair with many backends, {}", windows(window)), rows))
}

fn costs(vipd: &Vipd, count: usize, state: &str, window: Duration) -> [Measure; 2] {
    let pids = [vipd.process.pid()];
    let cpu = (0..REPETITIONS).flat_map(|_| cpu_percent(&[&pids], window)).collect();
    let memory = vec![number(Usage::of(&pids).rss_kib) / 1024.0];

    let cpu = Measure::new(&format!("CPU, {count} backends {state}"), PERCENT, cpu);
    let memory = Measure::new(&format!("memory, {count} backends {state}"), "MiB RSS", memory);
    if count <= USUAL { [cpu.limit(1.0), memory.limit(25.0)] } else { [cpu, memory] }
}

/// The servers track one check, so that HAProxy leaves the processors to vipd.
fn start_haproxy(host: &Host, count: usize) -> Result<Proc> {
    let (socket, [lasting, lost]) = (haproxy::socket(host), PORTS);
    let mut text = format!(
        "global\n stats socket {} mode 666\n maxconn 100\ndefaults\n timeout connect 1s\n timeout server 1s\n\
         timeout client 1s\nlisten lasting\n bind :80\n server app 127.0.0.1:{lasting} check\n\
         backend checked\n server app 127.0.0.1:{lost} check inter 500ms\n",
        socket.display()
    );
    for n in 0..count {
        let _ =
            writeln!(text, "backend customer{n}\n server app 127.0.0.1:{lost} track checked/app");
    }

    let command = haproxy::command(&host.write("haproxy.cfg", &text)?);
    let proxy = host.spawn("haproxy", &command.each_ref().map(String::as_str))?;
    wait_until("HAProxy's socket", TIMEOUT, || Ok(socket.exists()))?;
    Ok(proxy)
}

fn start_vipd(cluster: &Cluster, host: &Host) -> Result<Vipd> {
    let secret = cluster.lab.dir().join("secret");
    let written = fs::write(&secret, KEY);
    written
        .and_then(|()| fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)))
        .map_err(Error::io("write the cluster key"))?;

    let check =
        format!("[[check]]\nname = \"haproxy\"\nhaproxy = \"{}\"", haproxy::socket(host).display());
    let group = Group::postgres().interval(Duration::from_secs(1));
    Vipd::start(
        host,
        &Config::pair(group).safety(Safety::Vrrp).secret(secret).tables(&check).text(),
    )
}
