//! How a check, a webhook or `[sessions]` uses TLS.

use std::path::PathBuf;

/// Whom a connection with TLS trusts, and what it shows to the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsClient {
    /// The servers that it accepts.
    pub trust: Trust,
    /// Its own certificate, for a server that demands one.
    pub identity: Option<Identity>,
}

impl TlsClient {
    /// Trusts the certificates in `ca`, or else those of the host, and has none of its own.
    pub fn trusting(ca: Option<PathBuf>) -> Self {
        Self { trust: ca.map_or(Trust::Host, Trust::File), identity: None }
    }
}

/// The servers that a connection with TLS accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// Those that the host trusts.
    #[default]
    Host,
    /// Those whose certificate, or its authority, is in this PEM file.
    File(PathBuf),
    /// Any server.
    Any,
}

/// A client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// PEM file with the certificate, followed by its intermediate authorities.
    pub certificate: PathBuf,
    /// PEM file with its private key. It may be the same file.
    pub key: PathBuf,
}
