//! Counts the connections that a program has accepted at a Unix socket.

use std::path::Path;

/// How many connections are open at the socket with this path; 0 if the kernel does not say.
pub(crate) fn at(path: &Path) -> usize {
    let table = std::fs::read("/proc/self/net/unix").unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    count(&String::from_utf8_lossy(&table), &name)
}

/// The same from the kernel's table. That has the path at which the socket was made, and HAProxy makes
/// it under a longer name.
pub fn count(table: &str, name: &str) -> usize {
    const STATE_COLUMN: usize = 5;
    const CONNECTED: &str = "03";

    let is_session = |line: &&str| {
        let state = line.split_whitespace().nth(STATE_COLUMN);
        let file = line.rsplit_once('/').map(|(_, file)| file);
        state == Some(CONNECTED) && file.is_some_and(|file| file.starts_with(name))
    };
    table.lines().filter(is_session).count()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn a_client_counts_once_it_is_accepted() {
        let path = std::env::temp_dir().join(format!("vipd-sessions-{}", std::process::id()));
        let listener = UnixListener::bind(&path).unwrap();
        let _clients = [(); 3].map(|()| UnixStream::connect(&path).unwrap());
        std::fs::remove_file(&path).unwrap();
        assert_eq!(at(&path), 0);

        let _sessions = [(); 2].map(|()| listener.accept().unwrap());
        assert_eq!(at(&path), 2);
    }
}
