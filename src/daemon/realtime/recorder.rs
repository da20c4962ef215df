//! Writes a trace of all events and actions of the core, which [`replay`](super::replay) can
//! repeat.
//!
//! The core depends only on its events, so a trace from production reproduces a bug as often as
//! needed. A trace has one line of JSON for each step. A thread of its own writes it; if that is
//! too slow, the trace says how many steps are missing, and a replay ends there.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, Write as _};
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;

use serde::{Deserialize, Serialize};
use vipd_core::node::tracer::Tracer;
use vipd_data::event::{Action, Event, Resume};
use vipd_formats::types::{IfIndex, Instant};
use vipd_formats::wire::vrrp::Meta;
use vipd_linux::state::lease_trace::LeaseTrace;

/// Steps that may wait to be written.
const WAITING: usize = 16 * 1024;

/// One line of a trace.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Line {
    /// The start of the core.
    Start {
        version: String,
        at: Instant,
        node: String,
        /// The configuration file.
        text: String,
        /// What an earlier run left behind.
        resume: Box<Resume>,
        /// The actions of the start.
        actions: Vec<String>,
    },
    Step {
        at: Instant,
        event: Recorded,
        /// The actions that followed.
        actions: Vec<String>,
    },
    /// This many steps are missing: the rest cannot be replayed.
    Lost(u64),
}

/// An event without borrowed data.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Recorded {
    /// [`Event::Datagram`].
    Datagram {
        ifindex: IfIndex,
        /// The IP header's part.
        meta: Meta,
        bytes: Vec<u8>,
    },
    /// [`Event::Reload`], with the text of the file.
    Reload(String),
    Event(Event<'static>),
}

/// Actions as text, to compare them.
pub(crate) fn describe(actions: &[Action]) -> Vec<String> {
    actions.iter().map(|action| format!("{action:?}")).collect()
}

/// The core. It also writes the lease trace, and the trace of all steps if one is wanted.
pub(crate) struct Node {
    core: vipd_core::Node,
    recorder: Option<Recorder>,
    tracer: Tracer,
    lease_trace: LeaseTrace,
}

impl Deref for Node {
    type Target = vipd_core::Node;
    fn deref(&self) -> &vipd_core::Node {
        &self.core
    }
}

impl Node {
    pub(crate) fn new(
        core: vipd_core::Node,
        recorder: Option<Recorder>,
        lease_trace: LeaseTrace,
    ) -> Self {
        Self { core, recorder, tracer: Tracer::default(), lease_trace }
    }

    /// Sets the text of the latest configuration, for the trace.
    pub(crate) fn set_text(&mut self, text: String) {
        if let Some(recorder) = &mut self.recorder {
            recorder.text = text;
        }
    }

    pub(crate) fn step(&mut self, now: Instant, event: Event<'_>, out: &mut Vec<Action>) {
        let copy = self.recorder.as_ref().map(|recorder| to_recorded(&event, &recorder.text));
        self.tracer.before(now, &self.core, &event);
        let before = out.len();
        self.core.step(now, event, out);
        let actions = out.get(before..).unwrap_or_default();
        if let Some((gate, entries)) = self.tracer.after(now, &self.core, actions) {
            self.lease_trace.add(gate, entries);
        }
        if let Some((recorder, copy)) = self.recorder.as_mut().zip(copy) {
            recorder.add_step(now, copy, actions);
        }
    }
}

/// A copy of the event. `text` is the latest configuration.
fn to_recorded(event: &Event<'_>, text: &str) -> Recorded {
    if let Event::Datagram { ifindex, meta, bytes } = event {
        return Recorded::Datagram { ifindex: *ifindex, meta: *meta, bytes: bytes.to_vec() };
    }
    event.to_record().map_or_else(|| Recorded::Reload(text.to_owned()), Recorded::Event)
}

#[derive(Debug)]
pub(crate) struct Recorder {
    lines: Option<SyncSender<Raw>>,
    lost: u64,
    pub(crate) text: String,
    writer: Option<JoinHandle<()>>,
}

/// A step as the core thread hands it over. The writer turns it into text.
#[derive(Debug)]
enum Raw {
    Start(Box<Line>, Vec<Action>),
    Step(Instant, Recorded, Vec<Action>),
    Lost(u64),
}

impl Recorder {
    /// Creates the file `path`, which only this user can read.
    ///
    /// # Errors
    /// The file exists already, or cannot be created.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let file = options.create_new(true).write(true).mode(0o600).open(path)?;
        let (lines, queue) = sync_channel(WAITING);
        let builder = std::thread::Builder::new().name("vipd-trace".to_owned());
        let writer = builder.spawn(move || write(BufWriter::new(file), &queue))?;
        Ok(Self { lines: Some(lines), lost: 0, text: String::new(), writer: Some(writer) })
    }

    pub(crate) fn start(&mut self, at: Instant, node: &str, resume: &Resume, actions: &[Action]) {
        let line = Line::Start {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            at,
            node: node.to_owned(),
            text: self.text.clone(),
            resume: Box::new(resume.clone()),
            actions: Vec::new(),
        };
        self.send(Raw::Start(Box::new(line), actions.to_vec()));
    }

    fn add_step(&mut self, at: Instant, event: Recorded, actions: &[Action]) {
        if self.lost > 0 {
            let lost = std::mem::take(&mut self.lost);
            self.send(Raw::Lost(lost));
        }
        self.send(Raw::Step(at, event, actions.to_vec()));
    }

    fn send(&mut self, raw: Raw) {
        let Some(lines) = &self.lines else { return };
        match lines.try_send(raw) {
            Ok(()) => {}
            Err(TrySendError::Full(Raw::Lost(more))) => self.lost += more,
            Err(TrySendError::Full(_)) => self.lost += 1,
            // The disk is full, which the writer has reported.
            Err(TrySendError::Disconnected(_)) => self.lines = None,
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.lines = None;
        // Waits until everything is written.
        let _ = self.writer.take().map(JoinHandle::join);
    }
}

fn write(mut file: BufWriter<std::fs::File>, queue: &Receiver<Raw>) {
    while let Ok(raw) = queue.recv() {
        let line = match raw {
            Raw::Start(line, actions) => match *line {
                Line::Start { version, at, node, text, resume, .. } => {
                    let actions = describe(&actions);
                    Line::Start { version, at, node, text, resume, actions }
                }
                other @ (Line::Step { .. } | Line::Lost(_)) => other,
            },
            Raw::Step(at, event, actions) => Line::Step { at, event, actions: describe(&actions) },
            Raw::Lost(count) => Line::Lost(count),
        };
        let written = serde_json::to_writer(&mut file, &line).map_err(io::Error::from);
        // Flush each line: a daemon that is killed loses at most the current step.
        if let Err(error) = written.and_then(|()| file.write_all(b"\n")).and_then(|()| file.flush())
        {
            tracing::error!(
                "cannot write the file of --record, so it ends here: {error}. Clients notice \
                 nothing. To record again, make room and restart vipd"
            );
            return;
        }
    }
}
