//! What the configuration of a well-known proxy says about how to reach it.

use crate::ctl::properties::Properties;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use vipd_formats::config::Product;
use vipd_formats::config::lint::{self, AdminSocket, Bind};
use vipd_linux::nginx;
use vipd_linux::system::{file, rights};

/// The properties of a unit that lead to its files.
pub(crate) const PROPERTIES: &str = "ExecStart,Environment,EnvironmentFiles";
pub(crate) const HAPROXY_FILE: &str = "/etc/haproxy/haproxy.cfg";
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
    /// One that it may not use.
    pub(crate) closed_socket: Option<String>,
    /// The addresses from which HAProxy connects to its servers.
    pub(crate) sources: Vec<IpAddr>,
    /// HAProxy's first file.
    pub(crate) main: Option<PathBuf>,
    /// Whether UDP answers from a wildcard address would carry the host's own address.
    pub(crate) loses_source: bool,
    /// Whether dnsmasq begins to listen on an address when its host gets it.
    pub(crate) binds_new_addresses: bool,
}

impl ProxyFiles {
    /// Reads the files that the unit names, or else those of its package. `shown` has the unit's
    /// [`PROPERTIES`].
    pub(crate) fn of_unit(unit: &str, shown: &Properties) -> Self {
        let named = |option, usual: &str| {
            let files = named_files(shown, option);
            if files.is_empty() { vec![PathBuf::from(usual)] } else { files }
        };
        let read = |pattern| with_includes(Path::new(pattern));

        let mut files = Self::default();
        files.binds = match (Product::named(unit), unit) {
            (Product::Haproxy, _) => return Self::of_haproxy(&named("-f", HAPROXY_FILE)),
            (Product::Nginx, _) => {
                lint::nginx_binds(&nginx::statements(&named("-c", "/etc/nginx/nginx.conf")[0]))
            }
            (_, "pgbouncer.service") => {
                lint::listed_binds(&read("/etc/pgbouncer/pgbouncer.ini"), 6432)
            }
            (_, "unbound.service") => {
                let text = with_includes(&named("-c", "/etc/unbound/unbound.conf")[0]);
                files.loses_source = !lint::unbound_keeps_source(&text);
                lint::listed_binds(&text, 53)
            }
            (_, "dnsmasq.service") => {
                let text = read("/etc/dnsmasq.conf") + &read("/etc/dnsmasq.d/*");
                files.binds_new_addresses = text.lines().any(|line| line.trim() == "bind-dynamic");
                lint::listed_binds(&text, 53)
            }
            _ => Vec::new(),
        };
        files
    }

    /// Of a directory, HAProxy reads the files that end in `.cfg`.
    pub(crate) fn of_haproxy(paths: &[PathBuf]) -> Self {
        let pattern =
            |path: &PathBuf| if path.is_dir() { path.join("*.cfg") } else { path.clone() };
        let text: String = paths.iter().map(|path| with_includes(&pattern(path))).collect();

        let mut sockets = lint::haproxy_sockets(&text);
        sockets.retain(|socket| !HIDDEN.iter().any(|dir| socket.path.starts_with(dir)));
        let socket = sockets.iter().find(|socket| is_usable(socket));
        Self {
            binds: lint::haproxy_binds(&text),
            sources: lint::haproxy_sources(&text),
            socket: socket.map(|socket| socket.path.clone()),
            closed_socket: sockets.first().filter(|_| socket.is_none()).map(|s| s.path.clone()),
            main: paths.iter().find(|path| path.is_file()).cloned(),
            ..Self::default()
        }
    }
}

/// The files after an option in the command of a unit.
fn named_files(shown: &Properties, option: &str) -> Vec<PathBuf> {
    let mut environment: Vec<_> = shown.values("Environment").map(str::to_owned).collect();
    for path in shown.values("EnvironmentFiles").filter_map(|value| value.split(" (").next()) {
        environment.extend(file::read_text(Path::new(path), file::STATE));
    }

    let command = shown.get("ExecStart");
    let files = lint::option_values(command, &environment.join("\n"), option);
    files.into_iter().map(PathBuf::from).filter(|path| path.is_absolute()).collect()
}

fn is_usable(socket: &AdminSocket) -> bool {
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
