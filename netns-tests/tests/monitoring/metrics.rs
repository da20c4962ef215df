//! What a monitoring system reads from real daemons.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes};
use netns_tests::{Error, Result, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const PORT: u16 = 8113;

/// The answer of host number `n` to a client; `None` if there is none.
fn read(cluster: &ThreeNodes, n: usize, path: &str) -> Result<Option<String>> {
    run_in(cluster.client.namespace(), || {
        let address = format!("192.168.34.{}:{PORT}", 132 + n);
        let address = address.parse().expect("an address");
        let Ok(mut stream) = TcpStream::connect_timeout(&address, SECOND) else { return Ok(None) };
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).map_err(Error::io("ask for metrics"))?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map_err(Error::io("read metrics"))?;
        Ok(Some(answer))
    })
}

/// The hosts that report that they serve the group: in the metrics, and in the health check.
fn serving(cluster: &ThreeNodes) -> Result<[Vec<usize>; 2]> {
    let line = format!("vipd_serving{{group=\"{GROUP}\"}} 1");
    let mut found = [Vec::new(), Vec::new()];
    for n in 0..3 {
        let metrics = read(cluster, n, "/metrics")?.unwrap_or_default();
        let health = read(cluster, n, &format!("/health/{GROUP}"))?.unwrap_or_default();
        found[0].extend(metrics.contains(&line).then_some(n));
        found[1].extend(health.starts_with("HTTP/1.0 200").then_some(n));
    }
    Ok(found)
}

#[test]
fn metrics_and_health_checks_show_only_the_host_that_serves() -> Result {
    let mut cluster = ThreeNodes::new("metrics", Kind::Lease)?;
    let config = format!("{}\n[http]\nport = {PORT}\n", cluster.config());
    cluster.start_all(&config)?;
    let first = cluster.wait_ready()?;
    wait_until("metrics of all hosts", 10 * SECOND, || {
        Ok((0..3).all(|n| read(&cluster, n, "/metrics").is_ok_and(|answer| answer.is_some())))
    })?;
    // An answer may be a tenth of a second old.
    wait_until("metrics of the holder", 5 * SECOND, || {
        Ok(serving(&cluster)? == [vec![first], vec![first]])
    })?;
    cluster.kill(first);
    let second = cluster.wait_holder_but(Some(first), 5 * SECOND)?;

    wait_until("metrics of the new holder", 5 * SECOND, || {
        Ok(serving(&cluster)? == [vec![second], vec![second]])
    })?;
    Ok(())
}
