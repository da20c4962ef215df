//! `vipctl audit`: collects the lease traces of the nodes, and compares them.

use std::path::Path;

use vipd_data::status::PeerKind;
use vipd_linux::state::lease_trace;
use vipd_linux::system::file;

use crate::api::audit::AuditReport;
use crate::api::client::Client;
use crate::cli::tools::AuditArgs;
use crate::cli::{Common, exit};

use super::failure::Failure;
use super::report::run_on;
use super::terminal::{json_line, print};

/// Where a trace comes from, and its content.
type Trace = (String, Result<Vec<u8>, String>);

pub(super) async fn audit(common: &Common, args: &AuditArgs) -> Result<u8, Failure> {
    if args.export {
        let (path, trace) = read(&args.state_dir);
        print(&trace.map_err(|why| Failure::Other(format!("{path}: {why}")))?)?;
        return Ok(exit::OK);
    }
    let mut traces: Vec<_> = args.traces.iter().map(|path| read(path)).collect();
    let mut groups = Vec::new();
    if traces.is_empty() {
        traces.push(read(&args.state_dir));
        let status = Client::new(common.socket()).status().await?;
        groups = status.groups;

        let has_lease = groups.iter().any(|group| group.lease.is_some());
        let others =
            status.peers.iter().filter(|p| p.kind == PeerKind::Node && p.name != status.node);
        for node in others.filter(|_| has_lease) {
            let trace = run_on(&node.address.to_string(), &["vipctl", "audit", "--export"]).await;
            traces.push((node.name.clone(), trace));
        }
    }
    let (mut lines, mut missing) = (Vec::new(), Vec::new());
    for (source, trace) in traces {
        match trace.map(|trace| lease_trace::parse(&trace).collect::<Vec<_>>()) {
            Ok(more) if more.is_empty() => missing.push(format!(
                "{source}: not a lease trace. Create one with `vipctl audit --export >FILE`"
            )),
            Ok(more) => lines.extend(more),
            Err(why) => missing.push(format!("{source}: {why}")),
        }
    }
    let report = AuditReport::new(&lines, missing, &groups);
    let text =
        if common.json { json_line(&report) } else { report.text(&jiff::tz::TimeZone::system()) };
    print(text.as_bytes())?;
    Ok(if report.passed { exit::OK } else { exit::FAILED })
}

fn read(path: &Path) -> Trace {
    let trace = if path.is_dir() {
        lease_trace::read(path)
    } else {
        file::read(path, lease_trace::LONGEST)
    };
    (path.display().to_string(), trace.map_err(|error| error.to_string()))
}
