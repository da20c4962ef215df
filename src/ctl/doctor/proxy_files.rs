//! What the configuration of a well-known proxy says about how to reach it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::config::lint::{self, AdminSocket, Bind};
use crate::io::system::{file, rights};

/// How many files of a proxy are read, and how deep they may include each other.
const MAX_FILES: usize = 4096;
const MAX_DEPTH: u8 = 8;
/// The sandbox of vipd hides these directories.
const HIDDEN: [&str; 5] = ["/tmp/", "/var/tmp/", "/home/", "/root/", "/run/user/"];

/// Where a proxy listens. It is empty if the files are unknown or cannot be read.
#[derive(Default)]
pub(crate) struct ProxyFiles {
    pub(crate) binds: Vec<Bind>,
    /// An admin socket of HAProxy that the daemon may use.
    pub(crate) socket: Option<String>,
}

impl ProxyFiles {
    /// Reads the files in the places where the unit's package has them.
    pub(crate) fn of_unit(unit: &str) -> Self {
        let read = |pattern| with_includes(Path::new(pattern));
        let binds = match unit {
            "haproxy.service" => return Self::of_haproxy(Path::new("/etc/haproxy/haproxy.cfg")),
            "nginx.service" => lint::nginx_binds(&read("/etc/nginx/nginx.conf")),
            "pgbouncer.service" => lint::listed_binds(&read("/etc/pgbouncer/pgbouncer.ini"), 6432),
            "unbound.service" => lint::listed_binds(&read("/etc/unbound/unbound.conf"), 53),
            "dnsmasq.service" => {
                lint::listed_binds(&(read("/etc/dnsmasq.conf") + &read("/etc/dnsmasq.d/*")), 53)
            }
            _ => Vec::new(),
        };
        Self { binds, socket: None }
    }

    pub(crate) fn of_haproxy(path: &Path) -> Self {
        let text = file::read_text(path, file::STATE).unwrap_or_default();
        let socket = lint::haproxy_sockets(&text).into_iter().find(is_usable);
        Self { binds: lint::haproxy_binds(&text), socket: socket.map(|socket| socket.path) }
    }
}

fn is_usable(socket: &AdminSocket) -> bool {
    if HIDDEN.iter().any(|dir| socket.path.starts_with(dir)) {
        return false;
    }
    match rights::daemon_may_write(Path::new(&socket.path)) {
        Ok(()) => true,
        // HAProxy has not run yet.
        Err(e) if e.kind() == ErrorKind::NotFound => {
            socket.is_for_group && rights::has_daemon_group("haproxy")
        }
        Err(_) => false,
    }
}

/// The text of the files that match `pattern`, with the files that they include in their places.
fn with_includes(pattern: &Path) -> String {
    let mut reader = Reader { main: pattern.to_owned(), files: 0, text: String::new() };
    reader.add(pattern, 0);
    reader.text
}

struct Reader {
    main: PathBuf,
    files: usize,
    text: String,
}

impl Reader {
    fn add(&mut self, pattern: &Path, depth: u8) {
        let Ok(paths) = glob::glob(&pattern.to_string_lossy()) else { return };
        for path in paths.flatten() {
            self.files += 1;
            if self.files > MAX_FILES || depth > MAX_DEPTH {
                return;
            }
            for line in file::read_text(&path, file::STATE).unwrap_or_default().lines() {
                match lint::included(line) {
                    Some(name) => self.add(&self.main.with_file_name(name), depth + 1),
                    None => self.text.extend([line, "\n"]),
                }
            }
        }
    }
}
