//! The whole PostgreSQL architecture, built by the commands of `conf/reference/README.md`.

use std::time::Duration;

use netns_tests::acceptance::watch;
use netns_tests::stack::{Fault, Stack};
use netns_tests::three_nodes::VIP;
use netns_tests::{Result, Stamp, wait_until};

const TIMEOUT: Duration = Duration::from_mins(1);
/// The steps of the page up to the load balancers.
const DATABASES: [&str; 4] = ["1.", "2.", "3.", "4."];
const WRITE_WITHOUT_PROXY: &str = "export PGPASSWORD=\"$(cat app)\" PGCONNECT_TIMEOUT=1; \
    psql -h 192.168.34.85 -U app -d app -c 'INSERT INTO proof DEFAULT VALUES'";

fn holder(stack: &Stack) -> &'static str {
    let has_address =
        |name: &&str| stack.network(name).and_then(|host| host.has(VIP.into())).unwrap_or(false);
    ["hap1", "hap2", "hap3"].into_iter().find(has_address).expect("a holder")
}

fn wait_for(stack: &Stack, host: &str, command: &str) -> Result {
    let from = Stamp::now();
    let took =
        wait_until(command, TIMEOUT, || stack.run(host, command).map(|()| true))?.since(from);
    eprintln!("after {took:?}: {command}");
    Ok(())
}

/// Clients write again within `seconds`, lose no write, and never reach two hosts.
fn survives(stack: &mut Stack, seconds: u64, event: impl FnOnce(&mut Stack) -> Result) -> Result {
    let noticed = watch(stack, event)?;
    eprintln!("{noticed:?}");
    assert_eq!((noticed.lost, noticed.two_hosts), (0, Duration::ZERO));
    assert!(noticed.write_gap < Duration::from_secs(seconds));
    Ok(())
}

#[test]
fn the_commands_of_the_page_build_a_cluster_that_survives_the_loss_of_a_load_balancer() -> Result {
    let mut stack = Stack::boot()?;
    stack.follow_page(|heading| eprintln!("{heading}"))?;
    survives(&mut stack, 5, |stack| stack.fault(holder(stack), Fault::Kill))
}

#[test]
fn two_load_balancers_with_a_witness_survive_the_loss_of_one() -> Result {
    let mut stack = Stack::boot_only("hap1,hap2,etcd,psql,mon1")?;
    stack.follow(&DATABASES)?;
    stack.follow(&["5.", "Two load balancers", "7."])?;
    survives(&mut stack, 5, |stack| stack.fault(holder(stack), Fault::Kill))
}

#[test]
fn the_address_leaves_an_envoy_without_a_server_for_writes() -> Result {
    let mut stack = Stack::boot()?;
    stack.follow(&DATABASES)?;
    stack.follow(&["Envoy", "6.", "7."])?;
    let old = holder(&stack);
    let endpoint = |passes: u8| {
        format!(
            "curl -s {old}:8113/metrics | grep '^vipd_check_passing.*\"endpoint\".* {passes}.0$'"
        )
    };
    wait_for(&stack, "mon1", &endpoint(1))?;
    survives(&mut stack, 5, |stack| {
        stack.network(old)?.cut_between(stack.network("psql1")?).map(drop)
    })?;
    wait_for(&stack, "mon1", &endpoint(0))?;

    // vipd restarts an Envoy that hangs.
    let new = holder(&stack);
    stack.run(new, "systemctl kill -s STOP envoy")?;
    wait_for(&stack, new, "pg_isready -h 127.0.0.1 -p 5000")
}

#[test]
fn the_address_follows_the_primary_that_patroni_promotes() -> Result {
    let mut stack = Stack::boot_only("etcd,psql,mon1")?;
    stack.follow(&["1.", "2.", "3.", "The address on the primary"])?;
    // Patroni promotes only a synchronous replica.
    wait_for(&stack, "mon1", "curl -s psql1:8008/cluster | grep sync_standby")?;
    stack.fault("psql1", Fault::Kill)?;
    wait_for(&stack, "mon1", WRITE_WITHOUT_PROXY)
}

#[test]
fn the_address_follows_a_switchover_of_repmgr() -> Result {
    let stack = Stack::boot_only("psql,mon1")?;
    stack.follow(&["1.", "A cluster with repmgr", "vipd with repmgr"])?;
    assert!(stack.network("psql1")?.has(VIP.into())?);
    stack.follow(&["A switchover"])?;
    wait_for(&stack, "mon1", WRITE_WITHOUT_PROXY)
}

#[test]
fn vipd_replaces_pacemaker_host_by_host_while_clients_write() -> Result {
    let mut stack = Stack::boot()?;
    stack.follow(&DATABASES)?;
    stack.follow(&["5.", "The cluster with Pacemaker", "7."])?;
    survives(&mut stack, 15, |stack| stack.follow(&["Install vipd", "Host by host"]))
}
