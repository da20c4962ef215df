//! Asks the drivers of network interfaces, as `ethtool` does. Calls wait for the kernel's network lock.
#![allow(unsafe_code, reason = "no crate of ours wraps SIOCETHTOOL")]

use std::collections::BTreeSet;
use std::ffi::CStr;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use socket2::{Domain, Socket, Type};
use vipd_formats::config::Net;
use vipd_formats::types::is_link_local;

// linux/ethtool.h
const GET_DRIVER: u32 = 0x03;
const GET_FLAGS: u32 = 0x25;
const LARGE_RECEIVE_OFFLOAD: u32 = 1 << 15;
/// The size of `struct ethtool_drvinfo`, which is the larger answer. Each begins with the command.
const ANSWER_SIZE: usize = 196;
/// How many interfaces may be stacked, as a bridge is on a VLAN on a bond on a card.
const MAX_DEPTH: usize = 4;

/// The interface, or those below it, that have large receive offload on. Linux cannot forward the
/// segments that such a card has joined.
pub fn with_large_receive(interface: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut level = vec![interface.to_owned()];
    for _ in 0..MAX_DEPTH {
        found.extend(level.iter().filter(|name| joins_segments(name)).cloned());
        level = level.iter().flat_map(|name| lower_interfaces(name)).collect();
    }
    found
}

/// The interfaces on which this host is in the network of one of `addresses`.
pub fn near(addresses: &[IpAddr]) -> BTreeSet<String> {
    let is_near = |net: Net| !is_link_local(net.ip) && addresses.iter().any(|ip| net.contains(*ip));
    let all = getifaddrs().into_iter().flatten();
    all.filter(|own| network(own).is_some_and(is_near)).map(|own| own.interface_name).collect()
}

pub(super) fn network(of: &InterfaceAddress) -> Option<Net> {
    let (address, mask) = (of.address?, of.netmask?);
    let (ip, length) = if let Some(v4) = address.as_sockaddr_in() {
        (v4.ip().into(), mask.as_sockaddr_in()?.ip().to_bits().count_ones())
    } else {
        (
            address.as_sockaddr_in6()?.ip().into(),
            mask.as_sockaddr_in6()?.ip().to_bits().count_ones(),
        )
    };
    Some(Net::of(ip, u8::try_from(length).ok()?))
}

/// Before Linux 5.14, virtio reports under this name an offload whose segments can be forwarded. A bond
/// has it on for the sake of its cards, which answer for themselves.
fn joins_segments(interface: &str) -> bool {
    let flags = ask(interface, GET_FLAGS).and_then(|answer| answer[4..].first_chunk().copied());
    let is_on = flags.is_some_and(|flags| u32::from_ne_bytes(flags) & LARGE_RECEIVE_OFFLOAD != 0);
    is_on
        && driver(interface)
            .is_some_and(|name| !["virtio_net", "bonding", "team"].contains(&&*name))
}

fn lower_interfaces(interface: &str) -> Vec<String> {
    let entries = std::fs::read_dir(format!("/sys/class/net/{interface}")).into_iter().flatten();
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    names.filter_map(|name| name.strip_prefix("lower_").map(str::to_owned)).collect()
}

fn driver(interface: &str) -> Option<String> {
    let answer = ask(interface, GET_DRIVER)?;
    Some(CStr::from_bytes_until_nul(&answer[4..]).ok()?.to_string_lossy().into_owned())
}

/// `None` if there is no such interface, or its driver does not say.
fn ask(interface: &str, command: u32) -> Option<[u8; ANSWER_SIZE]> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).ok()?;
    let mut answer = [0; ANSWER_SIZE];
    answer[..4].copy_from_slice(&command.to_ne_bytes());

    // SAFETY: all fields are integers or pointers, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    let name = interface.bytes().take(libc::IFNAMSIZ - 1);
    for (place, byte) in request.ifr_name.iter_mut().zip(name) {
        *place = libc::c_char::from_ne_bytes([byte]);
    }
    request.ifr_ifru.ifru_data = answer.as_mut_ptr().cast();

    // SAFETY: both pointers are valid during the call, and neither command writes more than `ANSWER_SIZE`.
    let status =
        unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request) };
    (status == 0).then_some(answer)
}
