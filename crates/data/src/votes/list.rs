//! The addresses that one vote is for.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use vipd_formats::config::{Group, Safety, VirtualMac};
use vipd_formats::types::ListId;

/// The addresses that one vote is for.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct AddressList {
    id: ListId,
    strict: bool,
    addresses: Arc<[IpAddr]>,
}

impl AddressList {
    /// A list with these addresses, in any order; `strict` is whether its votes are strict.
    pub fn new(strict: bool, addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        let mut all: Vec<_> = addresses.into_iter().map(|ip| ip.to_canonical()).collect();
        all.sort_unstable();
        all.dedup();
        let mut hash = Sha256::new();
        hash.update(if strict { b"vipd strict list 1" } else { b"vipd simple list 1" });
        let mut bytes = Vec::with_capacity(5 * all.len());
        for ip in &all {
            bytes.push(if ip.is_ipv4() { 4 } else { 6 });
            match ip {
                IpAddr::V4(ip) => bytes.extend_from_slice(&ip.octets()),
                IpAddr::V6(ip) => bytes.extend_from_slice(&ip.octets()),
            }
        }
        hash.update(bytes);
        Self { id: list_id(hash), strict, addresses: all.into() }
    }

    /// The list of a group, with its virtual MAC addresses.
    pub fn of(group: &Group) -> Self {
        let strict = group.safety == Safety::LeaseFence;
        let macs = group.virtual_macs().map(VirtualMac::entry);
        Self::new(strict, group.addresses.iter().map(|a| a.ip).chain(macs))
    }

    /// Stands for the right to fence a node. It has no addresses.
    pub fn fence_right(node: &str) -> Self {
        let hash = Sha256::new().chain_update(b"vipd power of 1").chain_update(node.as_bytes());
        Self { id: list_id(hash), strict: false, addresses: Arc::default() }
    }

    /// A hash of the addresses and of `strict`.
    pub fn id(&self) -> ListId {
        self.id
    }

    /// Whether votes for it are strict.
    pub fn is_strict(&self) -> bool {
        self.strict
    }

    /// Its addresses, sorted.
    pub fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    /// Whether it contains an address.
    pub fn has(&self, ip: IpAddr) -> bool {
        self.addresses.binary_search(&ip.to_canonical()).is_ok()
    }

    /// The list of those of its addresses that `others` contains, too.
    #[must_use]
    pub fn intersection(&self, others: &Self) -> Self {
        if self.common(others).count() == self.addresses.len() {
            return self.clone();
        }
        Self::new(self.strict, self.common(others))
    }

    /// Whether both lists have an address in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.addresses, &other.addresses);
        let are_apart = ours.last() < theirs.first() || theirs.last() < ours.first();
        !are_apart && self.common(other).next().is_some()
    }

    /// The addresses of both lists, found in one pass through them.
    fn common<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = IpAddr> + 'a {
        let (mut ours, mut theirs) = (0, 0);
        std::iter::from_fn(move || {
            loop {
                let ip = self.addresses.get(ours)?;
                let order = ip.cmp(other.addresses.get(theirs)?);
                ours += usize::from(order != Ordering::Greater);
                theirs += usize::from(order != Ordering::Less);
                if order == Ordering::Equal {
                    return Some(*ip);
                }
            }
        })
    }
}

fn list_id(hash: Sha256) -> ListId {
    let id = hash.finalize().iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte));
    ListId(id.max(1))
}
