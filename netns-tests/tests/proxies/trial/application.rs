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

/// The time between two pieces of the page `/endless`. The page `/idle` has only one, and no end either.
const STREAM_PACE: Duration = Duration::from_millis(500);
const STREAM_HEAD: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\
    X-Accel-Buffering: no\r\nTransfer-Encoding: chunked\r\n\r\n";
const PIECE: &[u8] = b"1\r\n.\r\n";

pub(super) struct Application {
    has_ended: Arc<AtomicBool>,
}

impl Application {
    pub(super) fn start(host: &Host, port: u16) -> Result<Self> {
        let listen = || TcpListener::bind(("0.0.0.0", port)).map_err(Error::io("listen"));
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
    stream.set_read_timeout(Some(Duration::from_mins(10)))?;
    let mut reader = BufReader::new(stream);

    let is_start_up_packet = reader.fill_buf()?.first() == Some(&0);
    if is_start_up_packet {
        return stream.write_all(b"R\0\0\0\x08\0\0\0\x03");
    }

    let mut request = String::new();
    for line in reader.lines() {
        let line = line?;
        if request.is_empty() {
            request = line;
        } else if line.is_empty() {
            answer(stream, &std::mem::take(&mut request))?;
        }
    }
    Ok(())
}

fn answer(mut stream: &TcpStream, request: &str) -> io::Result<()> {
    if request.starts_with("GET /idle") {
        return stream.write_all(&[STREAM_HEAD, PIECE].concat());
    }
    if request.starts_with("GET /endless") {
        stream.write_all(STREAM_HEAD)?;
        loop {
            stream.write_all(PIECE)?;
            pause(STREAM_PACE);
        }
    }

    if request.starts_with("GET /slow") {
        pause(SLOW_PAGE);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
}
