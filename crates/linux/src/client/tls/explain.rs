//! Says in plain words why TLS failed, and what to do.

use std::error::Error as StdError;
use std::io;

use jiff::Timestamp;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// How many names of a certificate are shown.
const NAMES: usize = 4;

/// Explains the error of TLS that caused `error`; `None` if it has another cause.
///
/// With TLS 1.3, a server refuses a client only after the handshake. So the cause can be deep inside
/// the error of a request.
pub(crate) fn explain(error: &(dyn StdError + 'static)) -> Option<String> {
    if let Some(error) = error.downcast_ref() {
        return Some(words(error));
    }
    match error.downcast_ref::<io::Error>() {
        Some(error) => explain(error.get_ref()?),
        None => explain(error.source()?),
    }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the library may add errors")]
fn words(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => format!("its certificate {}", certificate(error)),
        Error::AlertReceived(alert) => format!("{} ({alert:?})", refusal(*alert)),
        Error::InvalidMessage(_) => "its answer is not TLS: does this port use TLS?".to_owned(),
        Error::PeerIncompatible(why) => {
            format!("it offers no version or cipher that vipd has; vipd needs TLS 1.2 ({why:?})")
        }
        other => other.to_string(),
    }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the library may add errors")]
fn certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => {
            "is not trusted (UnknownIssuer): set `ca` to a file with \
            the authority that signed it, or with the certificate itself"
                .to_owned()
        }
        CertificateError::BadSignature => "is not signed by the trusted authority of that name: \
            was the authority made anew? Set `ca` to the current one"
            .to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired at {}: renew it", date(*not_after))
        }
        CertificateError::Expired => "expired at or before its start: renew it".to_owned(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}: check the clocks", date(*not_before))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<_> = presented.iter().take(NAMES).map(|name| bare(name)).collect();
            let only = if names.is_empty() { "" } else { ", only for " };
            let (expected, names) = (expected.to_str(), names.join(", "));
            format!("is not valid for name {expected}{only}{names}: add that to its subjectAltName")
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not meant for a server: add serverAuth to its extendedKeyUsage".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed with an algorithm that vipd does not accept: renew it with SHA-256"
                .to_owned()
        }
        // These have no variant of their own.
        CertificateError::Other(other) => match other.to_string().as_str() {
            "CaUsedAsEndEntity" => "is marked as an authority: renew it with CA:FALSE, or put the \
                certificate itself into `ca`"
                .to_owned(),
            "UnsupportedCertVersion" => "has version 1, and no authority in `ca` has signed it \
                directly: renew it with a subjectAltName, or put the certificate itself into `ca`"
                .to_owned(),
            other => format!("cannot be used ({other})"),
        },
        other => format!("cannot be used ({other})"),
    }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the library may add alerts")]
fn refusal(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateRequired => {
            "it demands a client certificate, which a check takes from `cert-file`"
        }
        AlertDescription::UnknownCA
        | AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::DecryptError => "it does not accept vipd's client certificate",
        AlertDescription::CertificateExpired => "vipd's client certificate has expired: renew it",
        AlertDescription::HandshakeFailure => {
            "it refused the handshake: it demands a client certificate, or has no cipher in common \
             with vipd"
        }
        AlertDescription::ProtocolVersion => "it offers neither TLS 1.2 nor 1.3",
        AlertDescription::UnrecognisedName => "it does not know the name in the URL",
        _ => "it refused the connection",
    }
}

/// A name without the library's notation, such as `DnsName("pg1")`.
fn bare(name: &str) -> String {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).chars().filter(|c| *c != '"' && !c.is_control()).take(100).collect()
}

fn date(time: UnixTime) -> Timestamp {
    let time = i64::try_from(time.as_secs()).ok().and_then(|s| Timestamp::from_second(s).ok());
    time.unwrap_or(Timestamp::MAX)
}
