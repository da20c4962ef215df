//! Decides whether a server's certificate is trusted.
//!
//! The TLS library follows the rules of public authorities. What people make with `openssl` for their
//! own servers breaks them, and curl and libpq accept it: a self-signed certificate is marked as an
//! authority, a signed one has version 1, and both name the server only in their common name. Such a
//! certificate is accepted if it is trusted itself, or signed directly by a trusted one. Its dates
//! and its name are still verified.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime,
};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use vipd_formats::wire::certificate::{Certificate, PublicKey};

/// Trusted certificates, of authorities or of servers.
#[derive(Debug)]
pub(super) struct Trusted {
    authorities: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl Trusted {
    pub(super) fn new() -> Self {
        Self { authorities: RootCertStore::empty(), certificates: Vec::new() }
    }

    pub(super) fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        self.authorities.add(certificate.clone())?;
        self.certificates.push(certificate);
        Ok(())
    }

    /// Whether one of them has signed `certificate`, and may sign for any name.
    fn has_signed(&self, certificate: &Certificate<'_>, with: &WebPkiSupportedAlgorithms) -> bool {
        let Certificate { signed, signature, algorithm, issuer, .. } = *certificate;
        let fitting = || with.all.iter().filter(|one| *one.signature_alg_id() == *algorithm);
        let all = self.authorities.roots.iter();
        all.filter(|root| *root.subject == *issuer && root.name_constraints.is_none())
            .filter_map(|root| PublicKey::parse(&root.subject_public_key_info))
            .any(|key| fitting().any(|one| is_signed(*one, key, signed, signature)))
    }
}

#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts any certificate.
    pub(super) trusted: Option<Arc<Trusted>>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        let (roots, all) = (&trusted.authorities, self.algorithms.all);
        let chain = ParsedCertificate::try_from(der).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
            Ok(parsed)
        });
        let has_chain = chain.is_ok();
        let Err(refusal) = chain.and_then(|parsed| verify_server_name(&parsed, name)) else {
            return Ok(ServerCertVerified::assertion());
        };
        let Some(certificate) = Certificate::parse(der) else { return Err(refusal) };
        // Extensions can restrict a certificate, and only the library evaluates them.
        let is_unrestricted = has_chain || certificate.is_version_1;
        if trusted.certificates.contains(der)
            || (is_unrestricted && trusted.has_signed(&certificate, &self.algorithms))
        {
            verify_dates(&certificate, now)?;
            verify_name(&certificate, der, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        // The library objects to the form first, which hides that nobody vouches for it.
        let has_issuer = roots.roots.iter().any(|root| *root.subject == *certificate.issuer);
        let is_self_signed = certificate.issuer == certificate.subject;
        let is_stranger =
            !has_chain && (is_self_signed || (!has_issuer && intermediates.is_empty()));
        Err(if is_stranger { CertificateError::UnknownIssuer.into() } else { refusal })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(Certificate { key, .. }) = version_1(der) else {
            return crypto::verify_tls12_signature(message, der, signed, &self.algorithms);
        };
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut fitting = schemes.flat_map(|(_, algorithms)| *algorithms);
        if fitting.any(|one| is_signed(*one, key, message, signed.signature())) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(Certificate { key_info, .. }) = version_1(der) else {
            return crypto::verify_tls13_signature(message, der, signed, &self.algorithms);
        };
        let key = key_info.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The library cannot take the key from such a certificate.
fn version_1(der: &[u8]) -> Option<Certificate<'_>> {
    Certificate::parse(der).filter(|certificate| certificate.is_version_1)
}

fn is_signed(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: PublicKey<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    *algorithm.public_key_alg_id() == *key.algorithm
        && algorithm.verify_signature(key.bytes, message, signature).is_ok()
}

fn verify_dates(certificate: &Certificate<'_>, time: UnixTime) -> Result<(), CertificateError> {
    let read = |text: &String| {
        let utc = Offset::UTC.to_timestamp(DateTime::strptime("%Y%m%d%H%M%SZ", text).ok()?);
        // The largest date means "never", and is beyond the range of a timestamp.
        let seconds = utc.map_or(u64::MAX, |utc| u64::try_from(utc.as_second()).unwrap_or(0));
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
    };
    match certificate.valid.each_ref().map(read) {
        [Some(not_before), _] if time < not_before => {
            Err(CertificateError::NotValidYetContext { time, not_before })
        }
        [_, Some(not_after)] if time > not_after => {
            Err(CertificateError::ExpiredContext { time, not_after })
        }
        [Some(_), Some(_)] => Ok(()),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// The common name counts only if there are no alternative names (RFC 6125 §6.4.4).
fn verify_name(
    certificate: &Certificate<'_>,
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<(), Error> {
    if certificate.has_alternative_names {
        return verify_server_name(&ParsedCertificate::try_from(der)?, name);
    }
    let common = certificate.common_name();
    let is_named = |common: &str| match common.parse::<IpAddr>() {
        Ok(ip) => *name == ServerName::from(ip),
        Err(_) => common.eq_ignore_ascii_case(&name.to_str()),
    };
    if common.is_some_and(is_named) {
        return Ok(());
    }
    let presented = common.into_iter().map(str::to_owned).collect();
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented }.into())
}
