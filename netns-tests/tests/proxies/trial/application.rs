//! The application behind the proxies. It answers HTTP, and asks a client of PostgreSQL for a password.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::{Error, Host, Result, pause};

/// How long the page `/slow` takes.
pub(super) const SLOW_PAGE: Duration = Duration::from_secs(7);

pub(super) struct Application {
    has_ended: Arc<AtomicBool>,
}

impl Application {
    pub(super) fn start(host: &Host) -> Result<Self> {
        let listen = || TcpListener::bind("0.0.0.0:8000").map_err(Error::io("listen"));
        let listener = run_in(host.namespace(), listen)?;
        let socket = socket2::SockRef::from(&listener);
        socket
            .set_read_timeout(Some(Duration::from_secs(1)))
            .map_err(Error::io("set a timeout"))?;

        let has_ended = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&has_ended);
        std::thread::spawn(move || {
            while !ends.load(Ordering::Relaxed) {
                if let Ok((stream, _)) = listener.accept() {
                    std::thread::spawn(move || serve(&stream));
                }
            }
        });
        Ok(Self { has_ended })
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

fn serve(mut stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_mins(2)))?;
    let mut reader = BufReader::new(stream);

    let is_start_up_packet = reader.fill_buf()?.first() == Some(&0);
    if is_start_up_packet {
        return stream.write_all(b"R\0\0\0\x08\0\0\0\x03");
    }

    for line in reader.lines() {
        let line = line?;
        if line.starts_with("GET /slow") {
            pause(SLOW_PAGE);
        } else if line.is_empty() {
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
        }
    }
    Ok(())
}
