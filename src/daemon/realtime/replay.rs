//! Replays a trace, and shows where this version of the core acts differently.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::sync::Arc;

use vipd_core::Node;
use vipd_data::event::{Action, Event, Secrets};
use vipd_formats::config;
use vipd_formats::types::Instant;

use super::recorder::{Line, Recorded, describe};

/// Differences that are shown. The first one matters most.
const SHOWN: usize = 5;

/// The result of a replay.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// The version that wrote the trace.
    pub version: String,
    /// The node that wrote the trace.
    pub node: String,
    /// The number of steps.
    pub steps: u64,
    /// The number of actions that were compared.
    pub actions: u64,
    /// The time from the first event to the last.
    pub span: std::time::Duration,
    /// The first differences.
    pub differences: Vec<Difference>,
    /// Whether steps are missing in the trace. The replay ends there.
    pub gap: bool,
}

/// One step that differs.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference {
    /// The line of the trace.
    pub line: u64,
    /// Time since the start of the trace.
    pub after: std::time::Duration,
    /// The event.
    pub event: String,
    /// Actions in the trace that this version does not take.
    pub missing: Vec<String>,
    /// Actions that this version takes and that are not in the trace.
    pub added: Vec<String>,
}

/// Why a trace cannot be replayed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    /// The file cannot be read.
    #[error("{0}")]
    Read(#[from] io::Error),
    /// A line is malformed.
    #[error("line {line}: {why}. Use an unchanged file of `vipd --record`")]
    Line {
        /// Its number.
        line: u64,
        /// What is wrong with it.
        why: String,
    },
    /// The file is empty.
    #[error("the trace is empty. Record one with `vipd --record FILE`")]
    Empty,
}

/// Replays the trace in `path`.
///
/// # Errors
/// The file cannot be read, or is not a trace.
pub(crate) fn replay(path: &Path) -> Result<Replay, ReplayError> {
    let mut core: Option<Node> = None;
    let mut found = Replay::default();
    let (mut began, mut last) = (Instant::BOOT, Instant::BOOT);
    for (number, text) in (1..).zip(BufReader::new(File::open(path)?).lines()) {
        let wrong = |why: String| ReplayError::Line { line: number, why };
        let text = text?;
        let line = match serde_json::from_str(&text) {
            Ok(line) => line,
            // A daemon that was killed leaves an incomplete line.
            Err(error) if error.is_eof() && core.is_some() => break,
            Err(error) => return Err(wrong(error.to_string())),
        };
        let mut out = Vec::new();
        let (at, event, actions) = match line {
            Line::Start { version, at, node, text, resume, actions } => {
                let config = parse(&text).map_err(wrong)?;
                let me = config.validate_for(&node).map_err(|e| wrong(e.to_string()))?;
                let secrets = Secrets(vec![None; config.groups.len()]);
                core = Some(Node::new(at, Arc::new(config), me, &secrets, &resume, &mut out));
                (found.version, found.node, began) = (version, node, at);
                (at, "the start".to_owned(), actions)
            }
            Line::Step { at, event, actions } => {
                let core = core.as_mut().ok_or_else(|| wrong("no start before it".to_owned()))?;
                let name = name(&event);
                step(core, at, event, &mut out).map_err(wrong)?;
                found.steps += 1;
                (at, name, actions)
            }
            Line::Lost(_) => {
                found.gap = true;
                break;
            }
        };
        last = at;
        found.actions += u64::try_from(actions.len()).unwrap_or(u64::MAX);
        let does = describe(&out);
        if does != actions && found.differences.len() < SHOWN {
            let only = |a: &[String], b: &[String]| -> Vec<String> {
                a.iter().filter(|x| !b.contains(x)).cloned().collect()
            };
            let (missing, added) = (only(&actions, &does), only(&does, &actions));
            let after = at.since(began);
            found.differences.push(Difference { line: number, after, event, missing, added });
        }
    }
    found.span = last.since(began);
    if core.is_none() { Err(ReplayError::Empty) } else { Ok(found) }
}

fn parse(text: &str) -> Result<config::Config, String> {
    let parsed = config::parse(text);
    parsed.map(|(config, _)| config).map_err(|all| config::render(&all, "trace", text, false))
}

fn name(event: &Recorded) -> String {
    let all = match event {
        Recorded::Datagram { meta, .. } => return format!("an advert from {}", meta.src),
        Recorded::Reload(_) => return "another configuration".to_owned(),
        Recorded::Event(event) => format!("{event:?}"),
    };
    all.chars().take(100).collect()
}

fn step(
    core: &mut Node,
    at: Instant,
    event: Recorded,
    out: &mut Vec<Action>,
) -> Result<(), String> {
    match event {
        Recorded::Datagram { ifindex, meta, bytes } => {
            core.step(at, Event::Datagram { ifindex, meta, bytes: &bytes }, out);
        }
        Recorded::Reload(text) => {
            let config = parse(&text)?;
            let secrets = Secrets(vec![None; config.groups.len()]);
            core.step(at, Event::Reload(Arc::new(config), secrets), out);
        }
        Recorded::Event(event) => core.step(at, event, out),
    }
    Ok(())
}
