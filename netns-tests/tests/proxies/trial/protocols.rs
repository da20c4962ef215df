//! A client's connection to any of the proxies.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use netns_tests::Stamp;
use netns_tests::peer::postgresql::startup;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::files::TLS_PORT;
use super::story::Proxy;

/// How long a client waits for each step.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

#[derive(Clone)]
pub(super) struct Protocol {
    proxy: Proxy,
    tls: Arc<ClientConfig>,
}

pub(super) struct Session {
    proxy: Proxy,
    socket: TcpStream,
    stream: Box<dyn Stream>,
}

impl Protocol {
    pub(super) fn new(proxy: Proxy, certificate: &Path) -> Self {
        let mut roots = RootCertStore::empty();
        let certificate = CertificateDer::from_pem_file(certificate).expect("a certificate");
        roots.add(certificate).expect("a valid certificate");

        let tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        Self { proxy, tls: Arc::new(tls) }
    }

    pub(super) fn has_connections(&self) -> bool {
        self.proxy != Proxy::Dnsmasq
    }

    /// Plays a new client.
    pub(super) fn ask_once(&self, address: SocketAddr) -> io::Result<()> {
        if self.has_connections() {
            return self.open(address)?.ask("page");
        }

        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.connect(address)?;
        socket.send(b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x04site\x04test\0\0\x01\0\x01")?;
        socket.recv(&mut [0; 512]).map(drop)
    }

    pub(super) fn open(&self, address: SocketAddr) -> io::Result<Session> {
        let socket = TcpStream::connect_timeout(&address, PATIENCE)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_nodelay(true)?;

        let mut stream: Box<dyn Stream> = Box::new(socket.try_clone()?);
        if address.port() == TLS_PORT {
            let name = "site.test".try_into().expect("a name");
            let tls =
                ClientConnection::new(Arc::clone(&self.tls), name).map_err(io::Error::other)?;
            stream = Box::new(StreamOwned::new(tls, stream));
        }

        let mut session = Session { proxy: self.proxy, socket, stream };
        if self.proxy == Proxy::Postfix {
            session.exchange(b"", b"\r\n")?;
        } else if self.proxy == Proxy::PgBouncer {
            session.exchange(&startup("app", "pgbouncer"), READY_FOR_QUERY)?;
        }
        Ok(session)
    }
}

const READY_FOR_QUERY: &[u8] = b"Z\0\0\0\x05I";

impl Session {
    pub(super) fn ask(&mut self, page: &str) -> io::Result<()> {
        if self.proxy == Proxy::Postfix {
            return self.exchange(b"NOOP\r\n", b"\r\n").map(drop);
        }
        if self.proxy == Proxy::PgBouncer {
            return self.exchange(b"Q\0\0\0\x11SHOW VERSION\0", READY_FOR_QUERY).map(drop);
        }

        // No page is asked for twice, so a cache fills, and hides no fault.
        let number = Stamp::now().nanos();
        let request = format!("GET /{page}/{number} HTTP/1.1\r\nHost: site.test\r\n\r\n");
        let answer = self.exchange(request.as_bytes(), b"\r\n\r\n")?;
        if answer.starts_with(b"HTTP/1.1 200") {
            Ok(())
        } else {
            Err(ErrorKind::InvalidData.into())
        }
    }

    /// Stays idle, but notices at once if the connection ends.
    pub(super) fn idle(&self, time: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(time))?;
        let peeked = self.socket.peek(&mut [0]);
        self.socket.set_read_timeout(Some(PATIENCE))?;

        match peeked {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Reads the next piece of a stream, if one comes within `time`.
    pub(super) fn listen(&mut self, time: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(time))?;
        match self.stream.read(&mut [0; 1024]) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Reads until the answer has `end`. The first piece of a stream may follow that at once.
    fn exchange(&mut self, request: &[u8], end: &[u8]) -> io::Result<Vec<u8>> {
        self.stream.write_all(request)?;

        let mut answer = Vec::new();
        while !answer.windows(end.len()).any(|part| part == end) {
            let mut part = [0; 1024];
            let length = self.stream.read(&mut part)?;
            if length == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            answer.extend(&part[..length]);
        }
        Ok(answer)
    }
}
