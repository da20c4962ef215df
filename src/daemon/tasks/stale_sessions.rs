//! Ends the sessions that a failed host left on PostgreSQL servers, and reports how many there
//! were.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use vipd_data::message;
use vipd_data::status::Note;
use vipd_formats::config::{Config, Sessions};
use vipd_formats::types::{Instant, VoterIx};
use vipd_linux::client::sessions::{self, Failed};
use vipd_linux::system::clock;

use super::shared::Shared;

/// How long one attempt may take.
const ATTEMPT: Duration = Duration::from_secs(5);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
/// How long to try. A server may have failed together with the host, and be replaced soon.
const GIVE_UP: Duration = Duration::from_mins(1);

/// Begins to end the sessions of the node `of`, and records the result as an event.
pub(super) fn begin(shared: &Arc<Shared>, config: &Config, of: VoterIx) {
    let (Some(on), Some(gone)) = (config.sessions.clone(), config.nodes.get(of.index())) else {
        return;
    };
    let own = [gone.address].into_iter().chain(gone.address6.map(IpAddr::V6));
    let from: Vec<_> = own.chain(gone.paths.iter().copied()).collect();
    let (shared, node) = (Arc::clone(shared), gone.name.clone());
    tokio::spawn(async move { shared.events.note(end(&node, &from, &on).await) });
}

/// Ends the sessions that come `from` the addresses of `node`. Takes a minute at most.
async fn end(node: &str, from: &[IpAddr], on: &Sessions) -> Note {
    let began = clock::now();
    let all = on.servers.iter().map(|server| async move {
        let mut count = 0;
        let failure = end_on(began, *server, from, on, &mut count).await.err();
        // A server that has ended only some is named twice.
        let ended = (count > 0 || failure.is_none()).then_some(Ok(count));
        ended.into_iter().chain(failure.map(Err)).map(|result| (*server, result))
    });
    let all: Vec<_> = join_all(all).await.into_iter().flatten().collect();
    report(clock::now(), node, &all)
}

/// Tries until the server has ended the sessions or refuses to. Adds their number to `count`.
async fn end_on(
    began: Instant,
    server: SocketAddr,
    from: &[IpAddr],
    on: &Sessions,
    count: &mut u64,
) -> Result<(), String> {
    loop {
        // Younger sessions belong to a host that is back.
        let age = clock::now().since(began);
        let done = tokio::time::timeout(ATTEMPT, sessions::end(server, on, from, age, count)).await;
        let why = match done {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(Failed { why, is_final: true })) => return Err(why),
            Ok(Err(Failed { why, is_final: false })) => why,
            Err(_) => format!("no answer within {} s", ATTEMPT.as_secs()),
        };
        if clock::now().since(began) >= GIVE_UP {
            return Err(why);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn report(at: Instant, node: &str, all: &[(SocketAddr, Result<u64, String>)]) -> Note {
    Note::new(at, message::Clients::Sessions { node, ended: all })
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_data::status::Severity;

    #[test]
    fn the_report_names_every_server() {
        let server = |n: u8| SocketAddr::from(([192, 0, 2, n], 5432));
        let mut all = vec![(server(1), Ok(36)), (server(2), Ok(0))];
        let good = report(Instant::BOOT, "hap1", &all);
        assert_eq!((good.kind.as_str(), good.severity), ("sessions-ended", Severity::Info));
        let text = "the database sessions that hap1 left were ended: 36 on 192.0.2.1:5432, 0 on \
                     192.0.2.2:5432";
        assert_eq!(good.text, text);
        all[1].1 = Err("refused".to_owned());
        let bad = report(Instant::BOOT, "hap1", &all);
        assert_eq!((bad.kind.as_str(), bad.severity), ("sessions-kept", Severity::Warn));
        assert!(bad.text.contains("none on 192.0.2.2:5432: refused"), "{}", bad.text);
    }
}
