//! Begins TLS on the connections of checks, webhooks and `[sessions]`.

mod explain;
mod verify;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use zeroize::Zeroizing;

pub(crate) use self::explain::explain;
use crate::lock;
use crate::system::file;
use crate::system::reason::reason;
use bytes::BytesMut;
use postgres_protocol::message::frontend;
use vipd_formats::config::{Identity, TlsClient, Trust};
use vipd_formats::wire::certificate::Certificate;

use verify::{Trusted, Verifier};

/// The longest PEM file, in bytes. All public authorities together have a twentieth of that.
const LONGEST: u64 = 4 << 20;

/// Checks run too often to read these each time.
static TRUSTED_BY_HOST: Mutex<Option<Arc<Trusted>>> = Mutex::new(None);

/// The settings of a connection, with the content of their files.
#[derive(Clone, Debug)]
pub struct Client(Arc<ClientConfig>);

impl Client {
    /// Reads the files that `settings` name; may block on a disk.
    ///
    /// # Errors
    /// In words: which file cannot be used, and why.
    pub fn load(settings: &TlsClient) -> Result<Self, String> {
        let provider = Arc::new(ring::default_provider());
        let trusted = match &settings.trust {
            Trust::Host => Some(trusted_by_host()?),
            Trust::File(ca) => Some(trusted_in(ca)?),
            Trust::Any => None,
        };
        let verifier = Verifier { trusted, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|e| e.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &settings.identity {
            Some(own) => builder.with_client_cert_resolver(Arc::new(identity(own, &provider)?)),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Self(Arc::new(config)))
    }

    /// [`Client::load`] on another thread, with the authorities that the host trusts now.
    pub(crate) async fn read(settings: TlsClient) -> Result<Self, String> {
        lock(&TRUSTED_BY_HOST).take();
        let loaded = tokio::task::spawn_blocking(move || Self::load(&settings)).await;
        loaded.map_err(|e| e.to_string())?
    }

    /// Begins TLS with the server `host`, a name or an address.
    pub(crate) async fn begin(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, String> {
        let name = ServerName::try_from(host.to_owned()).map_err(|e| e.to_string())?;
        // Otherwise the request would wait until the end of the handshake is acknowledged.
        let _ = stream.set_nodelay(true);
        let begun = TlsConnector::from(Arc::clone(&self.0)).connect(name, stream).await;
        begun.map_err(|e| why(&e))
    }

    /// Asks PostgreSQL for TLS, and begins it; `None` if the server has none. Until then, the server
    /// does not even learn the user's name.
    pub(crate) async fn begin_postgresql(
        &self,
        mut stream: TcpStream,
    ) -> Result<Option<TlsStream<TcpStream>>, String> {
        let host = stream.peer_addr().map_err(|e| why(&e))?.ip().to_string();

        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        stream.write_all(&request).await.map_err(|e| why(&e))?;
        if stream.read_u8().await.map_err(|e| why(&e))? != b'S' {
            return Ok(None);
        }
        self.begin(&host, stream).await.map(Some)
    }
}

/// The words for `None` from [`Client::begin_postgresql`].
pub(crate) const NOT_OFFERED: &str = "the server does not support TLS";

/// Why a connection failed, with or without TLS.
pub(crate) fn why(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return "it closed the connection without an answer".to_owned();
    }
    explain(error).unwrap_or_else(|| reason(error))
}

/// The certificates that the host trusts.
fn trusted_by_host() -> Result<Arc<Trusted>, String> {
    if let Some(known) = lock(&TRUSTED_BY_HOST).clone() {
        return Ok(known);
    }
    let found = rustls_native_certs::load_native_certs();
    let mut trusted = Trusted::new();
    let usable = found.certs.into_iter().filter_map(|one| trusted.add(one).ok()).count();
    if usable == 0 {
        let cause = found.errors.first().map(|e| format!(" ({e})")).unwrap_or_default();
        return Err(format!(
            "this host trusts no certificate authority{cause}; install ca-certificates, or set `ca`"
        ));
    }
    Ok(Arc::clone(lock(&TRUSTED_BY_HOST).insert(Arc::new(trusted))))
}

fn trusted_in(ca: &Path) -> Result<Arc<Trusted>, String> {
    let mut trusted = Trusted::new();
    for certificate in certificates(ca)? {
        trusted.add(certificate).map_err(|_| damaged(ca))?;
    }
    Ok(Arc::new(trusted))
}

fn identity(own: &Identity, provider: &CryptoProvider) -> Result<SingleCertAndKey, String> {
    let (chain, shown) = (certificates(&own.certificate)?, own.key.display());
    // The parser's message could quote the key.
    let key = PrivateKeyDer::from_pem_slice(&read(&own.key)?).map_err(|_| {
        format!("{shown}: no private key in it; vipd needs one in PEM, without a passphrase")
    })?;
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        format!("{shown}: the key must be RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")
    })?;
    // The library's own comparison refuses a certificate of version 1.
    let first = chain.first().and_then(|first| Certificate::parse(first));
    let public = first.ok_or_else(|| damaged(&own.certificate))?.key_info;
    if key.public_key().is_some_and(|of_key| *of_key != *public) {
        return Err(format!("{shown}: not the key of {}", own.certificate.display()));
    }
    Ok(CertifiedKey::new(chain, key).into())
}

/// The certificates in a PEM file; at least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let all = all.map_err(|_| damaged(path))?;
    if all.is_empty() {
        return Err(format!("{}: no certificate in it; vipd needs PEM", path.display()));
    }
    Ok(all)
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
    let bytes = file::read(path, LONGEST).map(Zeroizing::new);
    bytes.map_err(|e| format!("{}: {}", path.display(), reason(&e)))
}

fn damaged(path: &Path) -> String {
    format!("{}: a certificate in it is damaged", path.display())
}
