//! vipd does not undo what an operator does to a service, and still acts when the service fails.

use std::time::Duration;

use netns_tests::three_nodes::VIP;
use netns_tests::{Result, pause, wait_until};

use netns_tests::nspawn::Rootfs;

use super::site::{Plan, SECOND, Site, TIMEOUT, request};
use crate::common::{status_text, wait_status};

/// Longer than vipd lets a holder be without servers.
const PATIENCE: Duration = Duration::from_secs(16);

/// The application is a local nginx. There is a spare server, and a backend that is out of use.
const HAPROXY: &str = "
echo 'events {} http { server { listen 8000; return 200; } }' >/etc/nginx/nginx.conf
systemctl enable --now nginx
cat >>/etc/haproxy/haproxy.cfg <<END
listen site
 bind :80
 server app 127.0.0.1:8000 check inter 1s
 server spare 127.0.0.1:8001 check disabled
backend old
 server app 127.0.0.1:8000 check inter 1s
END
systemctl enable --now haproxy
echo 'set server old/app state maint' | socat - /run/haproxy/admin.sock";

const REDIS: &str = "sed -i 's/^bind .*/bind 0.0.0.0/' /etc/redis/redis.conf
echo 'unit redis-server.service' >>/etc/vipd/allowed; systemctl enable --now redis-server";

fn set_state(site: &Site, host: usize, state: &str) {
    let order = format!("set server site/app state {state}");
    site.machines[host].sh(&format!("echo '{order}' | socat - /run/haproxy/admin.sock"));
}

#[test]
fn servers_that_an_operator_takes_out_move_nothing() -> Result {
    let site = Site::with("maint", 2, HAPROXY, "")?;
    let ((holder, _), changes) = (site.settle(), site.changes());
    let client = site.wait_for_connection()?;

    set_state(&site, holder, "drain");
    pause(PATIENCE);
    assert_eq!(site.changes(), changes);

    set_state(&site, holder, "maint");
    site.machines[holder].sh("systemctl restart vipd");
    pause(PATIENCE);
    assert_eq!(site.changes(), changes);
    for machine in &site.machines {
        let status = status_text(machine);
        assert!(status.starts_with("DOWN") && status.contains("MAINT or DRAIN"), "{status}");
    }

    set_state(&site, holder, "ready");
    site.settle();
    request(&client, SECOND).expect("the old connection");
    Ok(())
}

#[test]
fn a_spare_in_maintenance_does_not_hide_a_server_that_dies() -> Result {
    let site = Site::with("spare", 2, HAPROXY, "")?;
    let (holder, backup) = site.settle();

    site.machines[holder].sh("systemctl stop nginx");
    // Neither does an order for the server that has died.
    wait_status(&site.machines[holder], "no server behind HAProxy is up")?;
    set_state(&site, holder, "maint");
    site.wait_holder(backup)
}

#[test]
fn a_backup_whose_servers_are_taken_out_is_not_ready() -> Result {
    let site = Site::with("maint-backup", 2, HAPROXY, "")?;
    let (holder, backup) = site.settle();

    set_state(&site, backup, "maint");
    wait_status(&site.machines[holder], "NOT SAFE")?;
    set_state(&site, backup, "ready");
    wait_status(&site.machines[holder], "Safe if")
}

#[test]
fn a_check_that_names_its_backend_still_moves_for_maintenance() -> Result {
    let site = Site::with("maint-backend", 2, HAPROXY, "")?;
    site.append(
        "[[check]]\nname = \"site\"\nhaproxy = \"/run/haproxy/admin.sock\"\nbackend = \"site\"",
    );
    let (holder, backup) = site.settle();

    set_state(&site, holder, "maint");
    site.wait_holder(backup)
}

fn wait_running(site: &Site, host: usize, unit: &str) {
    site.machines[host].wait_until(&format!("systemctl is-active -q {unit}"));
}

#[test]
fn a_stopped_database_stays_stopped_until_a_cleanup() -> Result {
    let site = Site::with_options("restore", 2, REDIS, "--proxy redis-server --primary any")?;
    let (holder, backup) = site.settle();
    let assert_stopped = || {
        pause(10 * SECOND);
        for machine in &site.machines {
            assert_eq!(machine.sh("systemctl is-active redis-server || true"), "inactive");
        }
    };

    site.machines[backup].sh("systemctl stop redis-server");
    site.machines[holder].sh("systemctl stop redis-server");
    assert_stopped();
    site.machines[holder].sh("systemctl restart vipd");
    assert_stopped();
    wait_status(&site.machines[holder], "redis-server.service was stopped")?;

    site.machines[holder].sh("vipctl cleanup");
    wait_running(&site, holder, "redis-server");
    wait_running(&site, backup, "redis-server");
    Ok(())
}

#[test]
fn a_database_that_crashes_is_restarted() -> Result {
    let only_vipd_restarts = "cd /etc/systemd/system; mkdir redis-server.service.d
        printf '[Service]\\nRestart=no\\n' >redis-server.service.d/once.conf; systemctl daemon-reload";
    let setup = format!("{only_vipd_restarts}\n{REDIS}");
    let site = Site::with_options("crash", 2, &setup, "--proxy redis-server --primary any")?;
    let (holder, _) = site.settle();

    let pid = || site.machines[holder].sh("systemctl show -P MainPID redis-server");
    let before = pid();
    site.machines[holder].sh("systemctl kill -s KILL redis-server");
    wait_until("a new process", TIMEOUT, || Ok(![&before, "0"].contains(&&*pid()))).map(drop)
}

#[test]
fn a_stopped_router_of_a_database_is_started_for_its_clients() -> Result {
    let router =
        "printf '[Service]\\nExecStart=socat tcp-listen:6446,fork,reuseaddr /dev/null\\n' \
            >/etc/systemd/system/mysqlrouter.service
        echo 'unit mysqlrouter.service' >>/etc/vipd/allowed; systemctl start mysqlrouter";
    let site = Site::with_options("router", 2, router, "--proxy mysqlrouter")?;
    let (holder, backup) = site.settle();

    site.machines[backup].sh("systemctl stop mysqlrouter");
    site.machines[holder].sh("systemctl stop mysqlrouter");
    wait_running(&site, holder, "mysqlrouter");
    Ok(())
}

const FTP: &str = "sed -i 's/^anonymous_enable=.*/anonymous_enable=YES/' /etc/vsftpd.conf
printf 'seccomp_sandbox=NO\\nisolate=NO\\nisolate_network=NO\\n' >>/etc/vsftpd.conf; echo text >/srv/ftp/file
echo 'unit vsftpd.service' >>/etc/vipd/allowed; systemctl enable --now vsftpd";

/// Fetches a file again and again in one session, and logs in anew only when that is gone.
const FTP_JOB: &str = "
import ftplib, sys, time
session = None
while True:
    try:
        session = session or ftplib.FTP(sys.argv[1], 'anonymous', timeout=3)
        session.voidcmd('NOOP')
    except ftplib.all_errors:
        session = None
        print('no session', flush=True)
    try:
        if session:
            session.retrbinary('RETR file', lambda data: None)
            print('fetched', flush=True)
    except ftplib.all_errors:
        print('failed', flush=True)
    time.sleep(0.2)
";

/// What the job prints from its start until it has fetched ten more files after a standby of the holder.
fn fetch_through_standby(site: &Site) -> Result<String> {
    let (holder, _) = site.settle();
    let job = site.client.spawn("job", &["python3", "-c", FTP_JOB, &VIP.to_string()])?;
    let fetched = || job.log().matches("fetched").count();
    wait_until("a transfer", TIMEOUT, || Ok(fetched() > 0))?;

    site.machines[holder].sh("vipctl standby");
    let before = fetched();
    wait_until("further transfers", TIMEOUT, || Ok(fetched() >= before + 10))?;
    Ok(job.log())
}

#[test]
fn an_ftp_session_is_cut_at_once_with_the_file_of_init() -> Result {
    let site = Site::with_options("ftp", 2, FTP, "--proxy vsftpd")?;

    // The move may hit one transfer.
    let log = fetch_through_standby(&site)?;
    assert!(log.matches("failed").count() <= 1, "{log}");
    Ok(())
}

#[test]
fn an_existing_file_still_drains_a_service_that_vipd_does_not_know() -> Result {
    let site = Site::with_options("ftp-drain", 2, FTP, "--proxy vsftpd")?;
    site.machines[0].sh(
        "sed -e /^graceful/d -e '/^addresses/agraceful = \"3s\"' /etc/vipd/vipd.toml >/root/new
         vipctl apply --yes /root/new",
    );

    fetch_through_standby(&site)?;
    site.machines[0].sh("vipctl events | grep -q 'is finishing'");
    Ok(())
}

/// `stop` ends the database without systemd's knowledge.
fn stop_by_its_own_command(unit: &str, setup: &str, stop: &str) -> Result {
    let disable = r#"chroot "$root" systemctl disable haproxy mariadb"#;
    let root =
        Rootfs::ensure_with("databases-1", "postgresql mariadb-server", disable).expect("a root");
    let setup =
        format!("echo 'unit {unit}.service' >>/etc/vipd/allowed; {setup}; systemctl start {unit}");
    let options = format!("--proxy {unit} --primary any");
    let site = Site::start(&Plan {
        options: &options,
        root: Some(&root),
        ..Plan::pair("own-stop", &setup)
    })?;
    let machine = &site.machines[site.settle().0];
    let show = |property: &str| machine.sh(&format!("systemctl show -P {property} {unit}"));

    let crashed = show("MainPID");
    machine.sh(&format!("systemctl kill -s KILL {unit}"));
    wait_until("a restart", TIMEOUT, || {
        Ok(show("ActiveState") == "active" && show("MainPID") != crashed)
    })?;
    site.settle();

    machine.sh(stop);
    pause(10 * SECOND);
    assert_eq!(show("MainPID"), "0");
    wait_status(machine, "was stopped")
}

#[test]
fn postgresql_stays_stopped_after_pg_ctlcluster_and_is_restarted_after_a_crash() -> Result {
    let setup = "pg_createcluster -o listen_addresses='*' 15 main";
    stop_by_its_own_command(
        "postgresql@15-main",
        setup,
        "runuser -u postgres -- pg_ctlcluster 15 main stop",
    )
}

#[test]
fn mariadb_stays_stopped_after_its_own_shutdown_and_is_restarted_after_a_crash() -> Result {
    let setup = "sed -i '/^bind-address/d' /etc/mysql/mariadb.conf.d/50-server.cnf";
    stop_by_its_own_command("mariadb", setup, "mariadb-admin shutdown")
}

#[test]
fn a_proxy_that_ends_cleanly_by_itself_is_restarted() -> Result {
    let site = Site::with("clean-end", 2, super::site::NGINX, "")?;
    let (holder, _) = site.settle();

    site.machines[holder].sh("nginx -s quit; sleep 1");
    wait_running(&site, holder, "nginx");
    Ok(())
}
