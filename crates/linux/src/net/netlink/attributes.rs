//! Builds and reads the attributes of netlink messages.

use std::net::IpAddr;

/// `NLA_F_NESTED`, and the mask for an attribute's type.
const NESTED: u16 = 1 << 15;
const TYPE: u16 = 0x3fff;

/// Builds a message or a list of attributes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bytes(pub(crate) Vec<u8>);

impl Bytes {
    pub(crate) fn with(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(value.len() + 4).unwrap_or(u16::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Adds an attribute that contains other attributes.
    pub(crate) fn nest(self, kind: u16, inner: &Self) -> Self {
        self.with(kind | NESTED, &inner.0)
    }

    /// Adds a text, which ends with a zero.
    pub(crate) fn text(self, kind: u16, value: &str) -> Self {
        let mut value = value.as_bytes().to_vec();
        value.push(0);
        self.with(kind, &value)
    }
}

/// The attributes in `bytes`, up to the first with an invalid length.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (head, _) = bytes.split_first_chunk::<4>()?;
        let [l0, l1, k0, k1] = *head;
        let length = usize::from(u16::from_ne_bytes([l0, l1]));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([k0, k1]) & TYPE, value))
    })
}

pub(crate) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(of, _)| *of == kind).map(|(_, value)| value)
}

/// A number in the machine's byte order.
pub(crate) fn u32_value(value: &[u8]) -> Option<u32> {
    value.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes))
}

/// A text, without the zero at its end.
pub(crate) fn text_value(value: &[u8]) -> String {
    String::from_utf8_lossy(value.strip_suffix(&[0]).unwrap_or(value)).into_owned()
}

/// The bytes of an address, as in an attribute.
pub(crate) fn ip_bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// An IPv4 or IPv6 address.
pub(crate) fn ip_value(value: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(value).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_read_as_they_are_written() {
        let inner = Bytes::default().with(6, &7_u32.to_ne_bytes());
        let bytes = Bytes::default().text(1, "bpf").nest(2, &inner);
        assert_eq!(attribute(&bytes.0, 1), Some(&b"bpf\0"[..]));
        let options = attribute(&bytes.0, 2).unwrap();
        assert_eq!(attribute(options, 6).and_then(u32_value), Some(7));
        assert_eq!(attribute(options, 7), None);
    }

    #[test]
    fn truncated_attributes_are_ignored() {
        let bytes = Bytes::default().text(1, "bpf").0;
        for length in 0..bytes.len() {
            assert_eq!(attribute(bytes.get(..length).unwrap(), 1), None, "{length}");
        }
    }
}
