//! Writes log lines with fields: to the journal if stderr is connected to it, otherwise to stderr.
//!
//! A separate thread writes. Otherwise a hanging journal would block the service runtime, and the
//! watchdog would reset the host. If the queue is full, lines are counted and dropped.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use vipd_formats::types::Instant;

use super::{clock, time_zone};

/// How many lines may wait for the writer.
const QUEUE: usize = 1024;
/// The longest message or field in bytes; a journal datagram must fit into the socket's buffer.
const MAX_LENGTH: usize = 32 * 1024;
/// How long the process waits at its end for the last lines to be written.
const FLUSH_LIMIT: Duration = Duration::from_secs(1);
const JOURNAL: &str = "/run/systemd/journal/socket";

/// Lines dropped because the queue was full, or because the journal was gone.
static DROPPED: AtomicU64 = AtomicU64::new(0);
/// When the writer began to write a line, in nanoseconds on the boot clock; 0 if it has none.
static WRITING_SINCE: AtomicU64 = AtomicU64::new(0);

/// How many log lines were lost.
pub fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Since when the writer has waited for the journal.
pub fn busy_since() -> Option<Instant> {
    let since = WRITING_SINCE.load(Ordering::Relaxed);
    (since > 0).then(|| Instant::from_nanos(since))
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The filter is neither a level nor a list of directives.
    #[error(
        "log level {given:?}: {source}; expected error, warn, info, debug, trace, off, or \
         directives such as `warn,vipd=debug`"
    )]
    Filter {
        /// The given filter.
        given: String,
        /// The error in it.
        source: tracing_subscriber::filter::ParseError,
    },
    /// The writer's thread could not be started.
    #[error(
        "cannot start the thread for the log: {0}. Check the limit for tasks in {settings}",
        settings = super::image::service_settings()
    )]
    Thread(io::Error),
    /// Logging is already set up.
    #[error("{0}")]
    Twice(tracing_subscriber::util::TryInitError),
}

/// Dropping this waits, for a limited time, until the last line is written.
#[must_use = "dropping it ends the log"]
#[derive(Debug)]
pub struct Flush {
    lines: SyncSender<Line>,
    done: Receiver<()>,
}

impl Drop for Flush {
    fn drop(&mut self) {
        if self.lines.try_send(Line::End).is_ok() {
            // The process ends even if the writer is late or gone.
            let _ = self.done.recv_timeout(FLUSH_LIMIT);
        }
    }
}

/// Sets up logging for the process. The core thread must not log.
///
/// A bare level applies to vipd, with other crates at WARN; anything else is a list of directives.
///
/// # Errors
/// The filter is invalid, or logging is already set up.
pub fn init(filter: &str) -> Result<Flush, LogError> {
    let filter = parse(filter)?;
    time_zone::load();
    let journal = stderr_is_journal().then(journal).flatten();
    let format = match &journal {
        Some(_) => Format::Journal,
        None if io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none() => {
            Format::Color
        }
        None => Format::Plain,
    };
    let (lines, inbox) = sync_channel(QUEUE);
    let (finished, done) = sync_channel(1);
    thread::Builder::new()
        .name("vipd-log".into())
        .spawn(move || {
            write(&inbox, journal.as_ref());
            let _ = finished.try_send(());
        })
        .map_err(LogError::Thread)?;
    let writer = Writer { format, lines: lines.clone() };
    tracing_subscriber::registry().with(filter).with(writer).try_init().map_err(LogError::Twice)?;
    Ok(Flush { lines, done })
}

fn parse(given: &str) -> Result<Targets, LogError> {
    let directives = match given.parse::<LevelFilter>() {
        Ok(level) => format!("warn,vipd={level}"),
        // `Targets` would take an empty directive for the level "error".
        Err(_) => given.split(',').filter(|one| !one.is_empty()).collect::<Vec<_>>().join(","),
    };
    directives.parse().map_err(|source| LogError::Filter { given: given.to_owned(), source })
}

/// Whether systemd connected stderr to the journal: `JOURNAL_STREAM` is its device and inode.
fn stderr_is_journal() -> bool {
    let Ok(stat) = nix::sys::stat::fstat(io::stderr()) else { return false };
    std::env::var("JOURNAL_STREAM").is_ok_and(|v| v == format!("{}:{}", stat.st_dev, stat.st_ino))
}

fn journal() -> Option<UnixDatagram> {
    let socket = UnixDatagram::unbound().ok()?;
    socket.connect(JOURNAL).ok()?;
    Some(socket)
}

enum Line {
    Text(Vec<u8>),
    End,
}

fn write(lines: &Receiver<Line>, journal: Option<&UnixDatagram>) {
    while let Ok(Line::Text(line)) = lines.recv() {
        WRITING_SINCE.store(clock::now().nanos(), Ordering::Relaxed);
        let written = match journal {
            Some(journal) => journal.send(&line).map(|_| ()).or_else(|_| resend(&line)),
            None => io::stderr().write_all(&line),
        };
        WRITING_SINCE.store(0, Ordering::Relaxed);
        // A later line may work again.
        if written.is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// After a restart, journald listens on a new socket.
fn resend(line: &[u8]) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to(line, JOURNAL).map(|_| ())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Journal,
    Plain,
    Color,
}

struct Writer {
    format: Format,
    lines: SyncSender<Line>,
}

impl<S: Subscriber> Layer<S> for Writer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let meta = event.metadata();
        let line = match self.format {
            Format::Journal => fields.journal(*meta.level(), meta.target()),
            Format::Plain | Format::Color => {
                let now = jiff::Timestamp::now().to_zoned(time_zone::get());
                fields.text(&now, *meta.level(), self.format == Format::Color).into_bytes()
            }
        };
        if self.lines.try_send(Line::Text(line)).is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    others: Vec<(&'static str, String)>,
}

impl Fields {
    fn put(&mut self, name: &'static str, mut value: String) {
        value.truncate(value.floor_char_boundary(MAX_LENGTH));
        if name == "message" {
            self.message = value;
        } else {
            self.others.push((name, value));
        }
    }

    /// Formats a line for people.
    fn text(&self, now: &jiff::Zoned, level: Level, color: bool) -> String {
        let level_color = match level {
            Level::ERROR => "\x1b[1;31m",
            Level::WARN => "\x1b[33m",
            Level::INFO => "\x1b[32m",
            Level::DEBUG | Level::TRACE => "\x1b[2m",
        };
        let (on, dim, off) = if color { (level_color, "\x1b[2m", "\x1b[0m") } else { ("", "", "") };
        let time = now.strftime("%Y-%m-%dT%H:%M:%S%.3f%:z");
        let mut line = format!("{dim}{time}{off} {on}{level:>5}{off} {}", clean(&self.message));
        for (name, value) in &self.others {
            // Writing to a string cannot fail.
            let _ = write!(line, " {dim}{name}={off}{}", quoted(value));
        }
        line.push('\n');
        line
    }

    /// Formats a datagram in the journal's protocol.
    fn journal(&self, level: Level, target: &str) -> Vec<u8> {
        let priority = match level {
            Level::ERROR => "3",
            Level::WARN => "4",
            Level::INFO => "6",
            Level::DEBUG | Level::TRACE => "7",
        };
        let mut out = Vec::with_capacity(256);
        let own = [("PRIORITY", priority), ("SYSLOG_IDENTIFIER", "vipd"), ("TARGET", target)];
        for (name, value) in own {
            journal_field(&mut out, name, value);
        }
        journal_field(&mut out, "MESSAGE", &self.message);
        for (name, value) in &self.others {
            journal_field(&mut out, &journal_name(name), value);
        }
        out
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.put(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field.name(), value.to_owned());
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.put(field.name(), value.to_string());
    }
}

/// Replaces control characters, and indents further lines so that none looks like a log line.
fn clean(message: &str) -> String {
    message
        .lines()
        .collect::<Vec<_>>()
        .join("\n    ")
        .replace(|c: char| vipd_formats::wire::text::steers_terminal(c) && c != '\n', "?")
}

fn quoted(value: &str) -> String {
    let is_plain = |c: char| c.is_ascii_graphic() && c != '"' && c != '=';
    if !value.is_empty() && value.chars().all(is_plain) {
        value.to_owned()
    } else {
        format!("{value:?}")
    }
}

/// The field `group` becomes `VIPD_GROUP`, as in `journalctl VIPD_GROUP=postgres`.
fn journal_name(name: &str) -> String {
    let upper = name.chars().map(|c| match c.to_ascii_uppercase() {
        c @ ('A'..='Z' | '0'..='9') => c,
        _ => '_',
    });
    "VIPD_".chars().chain(upper).take(64).collect()
}

/// The protocol's format with a length, which allows any value.
fn journal_field(out: &mut Vec<u8>, name: &str, value: &str) {
    out.extend_from_slice(name.as_bytes());
    out.push(b'\n');
    out.extend_from_slice(&u64::try_from(value.len()).unwrap_or(0).to_le_bytes());
    out.extend_from_slice(value.as_bytes());
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields() -> Fields {
        let mut fields = Fields::default();
        fields.put("message", "no advert from hap1\nfor 361 ms".into());
        fields.put("group", "postgres".into());
        fields.put("file.name", "a b".into());
        fields
    }

    #[test]
    fn a_level_is_for_vipd_and_directives_are_for_what_they_name() {
        let logs = |filter, target, level| parse(filter).unwrap().would_enable(target, &level);
        assert!(logs("debug", "vipd::daemon", Level::DEBUG));
        assert!(!logs("debug", "zbus", Level::INFO));
        assert!(logs("info,vipd_linux=trace,", module_path!(), Level::TRACE));
        assert!(logs("debug", module_path!(), Level::DEBUG));
        assert!(logs("info,vipd_linux=trace,", "zbus", Level::INFO));
        assert!(!logs("info,vipd_linux=trace,", "vipd::daemon", Level::DEBUG));
        assert!(parse("vipd=loud").is_err());
    }

    #[test]
    fn a_text_line_has_time_level_message_and_fields() {
        let now = jiff::Timestamp::UNIX_EPOCH.to_zoned(jiff::tz::TimeZone::UTC);
        let line = fields().text(&now, Level::WARN, false);
        assert_eq!(
            line,
            "1970-01-01T00:00:00.000+00:00  WARN no advert from hap1\n    for 361 ms \
             group=postgres file.name=\"a b\"\n"
        );
        assert!(fields().text(&now, Level::WARN, true).contains("\x1b[33m WARN\x1b[0m"));
    }

    #[test]
    fn a_journal_datagram_has_all_fields() {
        let bytes = fields().journal(Level::ERROR, "vipd");
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.starts_with("PRIORITY\n\x01\0\0\0\0\0\0\x003\n"), "{text:?}");
        assert!(text.contains("\nVIPD_GROUP\n\x08\0\0\0\0\0\0\0postgres\n"), "{text:?}");
        assert!(text.contains("\nVIPD_FILE_NAME\n"), "{text:?}");
        assert!(text.contains("MESSAGE\n\x1e\0\0\0\0\0\0\0no advert from hap1\nfor"), "{text:?}");
    }

    #[test]
    fn a_bare_level_applies_to_vipd_only() {
        assert_eq!(parse("debug").unwrap().to_string(), "vipd=debug,warn");
        assert_eq!(parse("trace,zbus=info").unwrap().to_string(), "zbus=info,trace");
        assert!(parse("vipd=loud").is_err());
    }

    #[test]
    fn a_long_value_is_cut_between_characters() {
        let mut fields = Fields::default();
        fields.put("message", "ä".repeat(MAX_LENGTH));
        assert_eq!(fields.message.len(), MAX_LENGTH);
    }
}
