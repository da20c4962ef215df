//! The fields of an X.509 certificate (RFC 5280 §4.1) that vipd needs for certificates that its TLS
//! library does not handle: those that `openssl` makes by default.
//!
//! The fields are slices of the original bytes, because the signature and the names are compared as
//! the issuer wrote them.

use der::{AnyRef, Decode as _};

const INTEGER: u8 = 0x02;
const BITS: u8 = 0x03;
const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

/// 2.5.4.3
const COMMON_NAME: [u8; 3] = [0x55, 0x04, 0x03];
/// 2.5.29.17
const ALTERNATIVE_NAMES: [u8; 3] = [0x55, 0x1d, 0x11];

/// A certificate. Nothing in it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate<'a> {
    /// The bytes that the issuer has signed.
    pub signed: &'a [u8],
    /// The content of the identifier of the signature's algorithm.
    pub algorithm: &'a [u8],
    /// The signature.
    pub signature: &'a [u8],
    /// The content of the issuer's name.
    pub issuer: &'a [u8],
    /// The content of its own name.
    pub subject: &'a [u8],
    /// The first and the last second in which it is valid, as `YYYYMMDDhhmmssZ`.
    pub valid: [String; 2],
    /// Its `SubjectPublicKeyInfo`, with tag and length.
    pub key_info: &'a [u8],
    /// The key in that.
    pub key: PublicKey<'a>,
    /// Whether it has version 1, and so no extensions.
    pub is_version_1: bool,
    /// Whether it has the extension `subjectAltName`.
    pub has_alternative_names: bool,
}

/// A public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey<'a> {
    /// The content of the identifier of its algorithm.
    pub algorithm: &'a [u8],
    /// The key itself.
    pub bytes: &'a [u8],
}

impl<'a> PublicKey<'a> {
    /// Reads the content of a `SubjectPublicKeyInfo`.
    pub fn parse(content: &'a [u8]) -> Option<Self> {
        let mut fields = Der(content);
        Some(Self { algorithm: fields.take(SEQUENCE)?, bytes: fields.bits()? })
    }
}

impl<'a> Certificate<'a> {
    /// Reads a certificate in DER; `None` if the bytes are none.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut outer = Der(Der(der).take(SEQUENCE)?);
        let (signed, content) = outer.whole(SEQUENCE)?;
        let mut fields = Der(content);
        let has_version = fields.take(VERSION).is_some();
        fields.take(INTEGER)?;
        let (algorithm, issuer) = (fields.take(SEQUENCE)?, fields.take(SEQUENCE)?);
        let mut times = Der(fields.take(SEQUENCE)?);
        let subject = fields.take(SEQUENCE)?;
        let (key_info, key) = fields.whole(SEQUENCE)?;
        let is_version_1 = !has_version && fields.0.is_empty();
        let mut has_alternative_names = false;
        if let Some(extensions) = fields.take(EXTENSIONS) {
            let mut all = Der(Der(extensions).take(SEQUENCE)?);
            while !all.0.is_empty() {
                has_alternative_names |= Der(all.take(SEQUENCE)?).take(OID)? == ALTERNATIVE_NAMES;
            }
        }
        if !fields.0.is_empty() || outer.take(SEQUENCE)? != algorithm {
            return None;
        }
        Some(Self {
            signed,
            algorithm,
            signature: outer.bits()?,
            issuer,
            subject,
            valid: [times.time()?, times.time()?],
            key_info,
            key: PublicKey::parse(key)?,
            is_version_1,
            has_alternative_names,
        })
    }

    /// The last common name (CN) of its subject, if that is printable ASCII.
    pub fn common_name(&self) -> Option<&'a str> {
        let (mut parts, mut last) = (Der(self.subject), None);
        while let Some(part) = parts.take(SET) {
            let mut pair = Der(Der(part).take(SEQUENCE)?);
            if pair.take(OID)? == COMMON_NAME {
                last = pair.take(*pair.0.first()?);
            }
        }
        str::from_utf8(last.filter(|name| name.iter().all(|b| (b' '..=b'~').contains(b)))?).ok()
    }
}

/// Values in DER that are not read yet.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    /// Takes the next value if it has this tag. Returns it with its header, and without.
    fn whole(&mut self, tag: u8) -> Option<(&'a [u8], &'a [u8])> {
        if self.0.first() != Some(&tag) {
            return None;
        }

        let (value, rest) = AnyRef::from_der_partial(self.0).ok()?;
        let whole = self.0.strip_suffix(rest)?;
        self.0 = rest;
        Some((whole, value.value()))
    }

    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.whole(tag).map(|(_, content)| content)
    }

    /// A string of bits that fills whole bytes.
    fn bits(&mut self) -> Option<&'a [u8]> {
        self.take(BITS)?.strip_prefix(&[0])
    }

    fn time(&mut self) -> Option<String> {
        let (century, rest) = match self.take(UTC_TIME) {
            Some(short) => (if *short.first()? < b'5' { "20" } else { "19" }, short),
            None => ("", self.take(GENERALIZED_TIME)?),
        };
        Some(format!("{century}{}", str::from_utf8(rest).ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        let length = u8::try_from(content.len()).unwrap();
        let header = if length < 0x80 { vec![tag, length] } else { vec![tag, 0x81, length] };
        [header, content].concat()
    }

    /// With version 1 if it has no `extension`.
    fn certificate(name: &[u8], extension: Option<&[u8]>) -> Vec<u8> {
        let algorithm = der(SEQUENCE, &[b"algorithm"]);
        let pair = der(SEQUENCE, &[&der(OID, &[&COMMON_NAME]), &der(0x0c, &[name])]);
        let times =
            [der(UTC_TIME, &[b"991231235959Z"]), der(GENERALIZED_TIME, &[b"20500101000000Z"])];
        let extensions = |id| der(SEQUENCE, &[&der(SEQUENCE, &[&der(OID, &[id])])]);
        let fields = [
            extension.map(|_| der(VERSION, &[&der(INTEGER, &[&[2]])])).unwrap_or_default(),
            der(INTEGER, &[&[1]]),
            algorithm.clone(),
            der(SEQUENCE, &[b"issuer"]),
            der(SEQUENCE, &[&times.concat()]),
            der(SEQUENCE, &[&der(SET, &[&pair])]),
            der(SEQUENCE, &[&algorithm, &der(BITS, &[b"\0key"])]),
            extension.map(|id| der(EXTENSIONS, &[&extensions(id)])).unwrap_or_default(),
        ];
        let signed = der(SEQUENCE, &[&fields.concat()]);
        der(SEQUENCE, &[&signed, &algorithm, &der(BITS, &[b"\0signature"])])
    }

    #[test]
    fn the_fields_of_both_versions_are_read() {
        let rows: [(Option<&[u8]>, _); 3] = [
            (None, (true, false)),
            (Some(&[0x55, 0x1d, 0x13]), (false, false)),
            (Some(&ALTERNATIVE_NAMES), (false, true)),
        ];
        for (extension, expected) in rows {
            let bytes = certificate(b"pg1", extension);
            let read = Certificate::parse(&bytes).unwrap();
            assert_eq!((read.is_version_1, read.has_alternative_names), expected);
            assert_eq!(read.valid, ["19991231235959Z", "20500101000000Z"]);
            assert_eq!(read.common_name(), Some("pg1"));
            assert_eq!((read.key.bytes, read.signature), (&b"key"[..], &b"signature"[..]));
            for cut in 0..bytes.len() {
                assert_eq!(Certificate::parse(&bytes[..cut]), None, "{cut}");
            }
        }
    }

    #[test]
    fn a_name_with_a_control_character_is_no_name() {
        let bytes = certificate(b"pg1\0.example", None);
        assert_eq!(Certificate::parse(&bytes).unwrap().common_name(), None);
    }
}
