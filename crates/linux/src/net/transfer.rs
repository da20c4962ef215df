//! Encrypted TCP connections between hosts, for what does not fit into a datagram, such as the
//! configuration.
//!
//! The protocol is Noise with the pattern `NNpsk0`: both ends prove that they know a key, which is
//! derived from the secret of the cluster, or from the token of a new host. Each connection also
//! has fresh keys of its own, so nobody can decrypt a recorded connection, not even with the
//! secret.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use snow::{Builder, HandshakeState, TransportState};
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use vipd_data::message::KEY_REFUSED;
use vipd_formats::types::IfIndex;
use vipd_formats::wire::peer::{KeyId, TransferKey};
use zeroize::Zeroizing;

use super::vrf;

/// The time for a connection to be opened, in which the other host proves that it knows the key.
pub const HANDSHAKE: Duration = Duration::from_secs(2);

const PROTOCOL: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// Binds the handshake to this version of the messages.
const PROLOGUE: &[u8] = b"vipd transfer 1";
/// The bytes of a key's identifier, with which a connection begins.
const ID: usize = 4;
/// A message of the handshake: a public key and a tag.
const GREETING: usize = 48;
/// The longest message of Noise, and how much of it is a tag.
const FRAME: usize = 65_535;
const TAG: usize = 16;
/// The first byte of each frame: whether another frame belongs to the same message.
const LAST: u8 = 0;
const MORE: u8 = 1;
/// How many connections may wait to be accepted.
const BACKLOG: u32 = 128;

/// One end of an encrypted connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    noise: TransportState,
    /// Which key the other end knows: its place in the list that `accept` or `open` was given.
    pub key: usize,
}

fn invalid(why: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// A socket for `address`, in a VRF or in the routing table of this process.
fn socket(address: SocketAddr, vrf: Option<IfIndex>) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if vrf.is_some() {
        vrf::bind(&SockRef::from(&socket), vrf)?;
    }
    Ok(socket)
}

/// Listens on an address of this host, which may be in a VRF.
///
/// # Errors
/// The host does not have the address, or another program has the port.
pub fn listen(address: SocketAddr, vrf: Option<IfIndex>) -> io::Result<TcpListener> {
    let socket = socket(address, vrf)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn builder(key: &TransferKey) -> Result<Builder<'_>, snow::Error> {
    let protocol = PROTOCOL.parse()?;
    Builder::new(protocol).prologue(PROLOGUE)?.psk(0, &key.secret)
}

/// Answers the first message of a connection. Returns the state of the connection, the answer, and
/// the place of the key that the sender knows; `None` if it knows none of `keys`.
///
/// The message may be a repeated one. Its sender is known only when the next one can be decrypted.
pub fn respond(
    opening: &[u8],
    keys: &[TransferKey],
) -> Option<(TransportState, [u8; GREETING], usize)> {
    let (id, greeting) = opening.split_first_chunk::<ID>()?;
    let id = KeyId(u32::from_be_bytes(*id));
    // Two keys may have the same identifier: one of a cluster, and the one of a token.
    keys.iter().enumerate().filter(|(_, key)| key.id == id).find_map(|(place, key)| {
        let mut noise = builder(key).ok()?.build_responder().ok()?;
        noise.read_message(greeting, &mut []).ok()?;
        let mut answer = [0; GREETING];
        noise.write_message(&[], &mut answer).ok()?;
        Some((noise.into_transport_mode().ok()?, answer, place))
    })
}

impl Connection {
    /// Accepts a connection from a host that knows one of `keys`. Somebody who repeats a recorded
    /// connection does not get this far.
    ///
    /// # Errors
    /// The other end knows none of them, or is too slow.
    pub async fn accept(mut stream: TcpStream, keys: &[TransferKey]) -> io::Result<Self> {
        let opened = async {
            let opening = read_frame(&mut stream, ID + GREETING).await?;
            let (noise, answer, key) =
                respond(&opening, keys).ok_or_else(|| invalid("it does not know the key"))?;
            stream.set_nodelay(true)?;
            write_frame(&mut stream, &answer).await?;
            let mut connection = Self { stream, noise, key };
            // Only a host that knows the key can encrypt this message with the fresh keys.
            connection.receive(0).await?;
            Ok(connection)
        };
        timeout(HANDSHAKE, opened).await?
    }

    /// Connects to a host that knows one of `keys`. While the keys of a cluster are changed, it may
    /// not know the newest.
    ///
    /// # Errors
    /// It does not answer in time, or knows none of the keys.
    pub async fn open(to: SocketAddr, keys: &[TransferKey]) -> io::Result<Self> {
        Self::open_in(None, to, keys).await
    }

    /// The same through a VRF.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub async fn open_in(
        vrf: Option<IfIndex>,
        to: SocketAddr,
        keys: &[TransferKey],
    ) -> io::Result<Self> {
        for (place, key) in keys.iter().enumerate() {
            if let Some((stream, noise)) = timeout(HANDSHAKE, Self::begin(vrf, to, key)).await?? {
                let mut connection = Self { stream, noise, key: place };
                timeout(HANDSHAKE, connection.send(&[])).await??;
                return Ok(connection);
            }
        }
        Err(io::Error::new(io::ErrorKind::PermissionDenied, KEY_REFUSED))
    }

    /// `None` if the other end does not know this key.
    async fn begin(
        vrf: Option<IfIndex>,
        to: SocketAddr,
        key: &TransferKey,
    ) -> io::Result<Option<(TcpStream, TransportState)>> {
        let mut noise: HandshakeState =
            builder(key).and_then(Builder::build_initiator).map_err(invalid)?;
        let mut opening = [0; ID + GREETING];
        let (id, greeting) = opening.split_at_mut(ID);
        id.copy_from_slice(&key.id.0.to_be_bytes());
        noise.write_message(&[], greeting).map_err(invalid)?;
        let mut stream = socket(to, vrf)?.connect(to).await?;
        stream.set_nodelay(true)?;
        write_frame(&mut stream, &opening).await?;
        let Ok(answer) = read_frame(&mut stream, GREETING).await else { return Ok(None) };
        noise.read_message(&answer, &mut []).map_err(invalid)?;
        Ok(Some((stream, noise.into_transport_mode().map_err(invalid)?)))
    }

    /// Sends a message.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let mut frame = vec![0; FRAME];
        let mut rest = message;
        loop {
            let (part, after) = rest.split_at(rest.len().min(FRAME - TAG - 1));
            let flag = if after.is_empty() { LAST } else { MORE };
            let content = Zeroizing::new([&[flag], part].concat());
            let length = self.noise.write_message(&content, &mut frame).map_err(invalid)?;
            write_frame(&mut self.stream, frame.get(..length).unwrap_or_default()).await?;
            rest = after;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    /// Receives a message of at most `longest` bytes. The caller limits the time.
    ///
    /// # Errors
    /// The connection broke, or the message is longer or not authentic.
    pub async fn receive(&mut self, longest: usize) -> io::Result<Zeroizing<Vec<u8>>> {
        // A message of one frame, such as a key, is never copied to another place in memory.
        let mut message = Zeroizing::new(Vec::with_capacity(FRAME));
        let mut content = Zeroizing::new(vec![0; FRAME]);
        loop {
            let frame = read_frame(&mut self.stream, FRAME).await?;
            let length = self.noise.read_message(&frame, &mut content).map_err(invalid)?;
            let content = content.get(..length).unwrap_or_default();
            let (flag, part) = content.split_first().ok_or_else(|| invalid("an empty frame"))?;
            if message.len() + part.len() > longest {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            message.extend_from_slice(part);
            if *flag == LAST {
                return Ok(message);
            }
        }
    }
}

async fn read_frame(stream: &mut TcpStream, longest: usize) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > longest {
        return Err(invalid("a frame is too long"));
    }
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(stream: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    let length = u16::try_from(frame.len()).map_err(invalid)?;
    stream.write_all(&[&length.to_be_bytes(), frame].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_formats::wire::peer::Keyring;

    const A: &str = "000102030405060708090a0b0c0d0e0f";
    const B: &str = "ffeeddccbbaa99887766554433221100";

    fn keys(text: &str, cluster: &str) -> Vec<TransferKey> {
        Keyring::parse(text.as_bytes()).unwrap().transfer_keys(cluster)
    }

    /// Opens a connection between hosts with these keys.
    async fn pair(
        ours: &[TransferKey],
        theirs: &[TransferKey],
    ) -> io::Result<(Connection, Connection)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let accept = async {
            loop {
                let stream = listener.accept().await?.0;
                if let Ok(accepted) = Connection::accept(stream, theirs).await {
                    return io::Result::Ok(accepted);
                }
            }
        };
        tokio::select! {
            both = async { tokio::try_join!(Connection::open(listener.local_addr()?, ours), accept) } => both,
            () = tokio::time::sleep(HANDSHAKE) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    #[tokio::test]
    async fn messages_of_any_length_arrive() {
        let keys = keys(A, "lb");
        let (mut here, mut there) = pair(&keys, &keys).await.unwrap();
        for length in [0, 1, FRAME - TAG - 1, FRAME - TAG, 3 * FRAME] {
            let message: Vec<u8> = (0..=u8::MAX).cycle().take(length).collect();
            let (sent, received) = tokio::join!(here.send(&message), there.receive(length));
            sent.unwrap();
            assert!(*received.unwrap() == message, "{length} bytes");
        }
        let (_, refused) = tokio::join!(here.send(b"four"), there.receive(3));
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[tokio::test]
    async fn only_a_host_with_a_key_of_the_cluster_can_connect() {
        let both = format!("{A}\n{B}");
        // A key is added on one host after the other.
        assert!(pair(&keys(&both, "lb"), &keys(B, "lb")).await.is_ok());
        assert!(pair(&keys(B, "lb"), &keys(&both, "lb")).await.is_ok());
        for (key, cluster) in [(B, "lb"), (A, "other")] {
            let refused = pair(&keys(key, cluster), &keys(A, "lb")).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
        }
    }

    #[tokio::test]
    async fn a_repeated_connection_says_nothing_and_learns_nothing() {
        let keys = keys(A, "lb");
        let mut noise = builder(&keys[0]).unwrap().build_initiator().unwrap();
        let mut recorded = [0; ID + GREETING];
        recorded[..ID].copy_from_slice(&keys[0].id.0.to_be_bytes());
        noise.write_message(&[], &mut recorded[ID..]).unwrap();
        let (mut first, answer, _) = respond(&recorded, &keys).unwrap();
        noise.read_message(&answer, &mut []).unwrap();
        let mut sender = noise.into_transport_mode().unwrap();
        let (mut request, mut text) = ([0; 64], [0; 64]);
        let length = sender.write_message(b"request", &mut request).unwrap();
        let (mut again, other_answer, _) = respond(&recorded, &keys).unwrap();
        assert_ne!(answer, other_answer, "fresh keys");
        assert!(again.read_message(&request[..length], &mut text).is_err());
        assert!(first.read_message(&request[..length], &mut text).is_ok());
    }
}
