//! Takes the looks at a proxy that [`Progress`] judges.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::progress::{Design, Listener, Look, Progress, Watched};
use vipd_formats::config::{Product, lint};

use crate::net::{local, sockdiag};
use crate::system::cgroup::Cgroup;
use crate::system::reason::reason;
use crate::system::{clock, file};

use super::{BlockingTask, Limit};

/// How long the kernel may take. The `timeout` of a check is meant for the proxy.
const LOOK_LIMIT: Duration = Duration::from_secs(2);

/// When a look includes the connections, which costs more than the listeners do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Never,
    IfClientsWait,
    Always,
}

pub(super) struct Seen {
    pub(super) look: Look,
    /// Why the look is not at the unit. It is then at whichever program has the port.
    pub(super) obstacle: Option<&'static str>,
    /// Nobody listens on the port, and the look is at the unit's other ports.
    pub(super) lacks_port: bool,
}

pub(super) struct Observer {
    pub(super) watched: Watched,
    pub(super) progress: Progress,
    task: BlockingTask<io::Result<Seen>>,
}

impl Observer {
    pub(super) fn new(watched: Watched) -> Self {
        Self { watched, progress: Progress::default(), task: BlockingTask::IDLE }
    }

    /// Looks at the proxy, which should listen on `port`. That fails if `ip` is of another machine.
    pub(super) async fn look(
        &mut self,
        ip: Option<IpAddr>,
        port: Option<u16>,
        depth: Depth,
    ) -> Result<Seen, String> {
        let watched = self.watched.clone();
        let work = self.task.run(move || look(&watched, ip, port, depth));
        let seen = Limit::after(LOOK_LIMIT).run(work, "the kernel does not answer").await??;
        seen.map_err(|error| format!("the kernel does not list its sockets: {}", reason(&error)))
    }
}

fn look(
    watched: &Watched,
    ip: Option<IpAddr>,
    port: Option<u16>,
    depth: Depth,
) -> io::Result<Seen> {
    if !ip.is_none_or(local::is_here) {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }

    let all = sockdiag::proxy::listeners()?;
    let has_port = |listener: &Listener| Some(listener.address.port()) == port;

    let mut cgroup = watched.unit.as_deref().ok_or("it is no unit").and_then(Cgroup::of_unit);
    let is_own =
        |listener: &Listener| cgroup.as_ref().is_ok_and(|own| listener.cgroup == Some(own.id));
    let mut listeners: Vec<_> = all.iter().copied().filter(is_own).collect();
    let has_clients = listeners.iter().any(|listener| !listener.address.ip().is_loopback());
    let lacks_port = port.is_some() && has_clients && !all.iter().any(has_port);
    if port.is_some() && !listeners.iter().any(has_port) && !lacks_port {
        cgroup = cgroup.and(Err("another unit has opened its port"));
        listeners = all.into_iter().filter(has_port).collect();
    }

    let has_waiting = listeners.iter().any(|listener| listener.waiting > 0);
    let product = watched.product();
    let design = if matches!(product, Product::Haproxy | Product::Nginx) {
        Design::EventDriven
    } else if product == Product::Apache {
        Design::Apache
    } else {
        Design::Unknown
    };
    let mut look = Look { at: clock::now(), listeners, design, ..Look::default() };

    if has_waiting || depth == Depth::Always {
        look.cpu = cgroup.as_ref().ok().and_then(Cgroup::cpu);
        // nginx starts the manager of its cache last. Any worker could empty a queue that they share.
        let may_have_helper = product == Product::Nginx && !look.has_separate_queues();
        look.worker_cpu = cgroup.as_ref().ok().and_then(|own| own.worker_cpu(may_have_helper));
        if depth != Depth::Never && !look.listeners.is_empty() {
            look.connections = sockdiag::proxy::connections(&look.listeners)?;
            look.limit = limit(watched, &look.listeners);
        }
    }
    Ok(Seen { look, obstacle: cgroup.err(), lacks_port })
}

/// See [`Look::limit`]. HAProxy makes each accept queue as long as the `maxconn` of its frontend.
fn limit(watched: &Watched, listeners: &[Listener]) -> Option<usize> {
    let product = watched.product();
    if matches!(product, Product::Nginx | Product::Pooler) {
        // These go on accepting, and close the connections for which they have no room.
        return None;
    }

    let text = watched.file.as_ref().and_then(|path| file::read_text(path, file::STATE).ok());
    if text.is_none() && product == Product::Haproxy {
        return Some(1);
    }

    let occupied = listeners.iter().filter(|listener| listener.waiting > 0);
    let backlogs = occupied.filter_map(|listener| usize::try_from(listener.backlog).ok());
    backlogs.chain(text.as_deref().and_then(lint::haproxy_limit)).min()
}
