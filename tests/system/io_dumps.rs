//! Lists from the kernel while other programs change them. The tests need root.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use vipd_linux::net::netlink::Requests;

use crate::namespace::enter;

/// Enough addresses for several datagrams.
const COUNT: u32 = 1500;

/// Starts `ip` with a command for each address of `network`.
fn for_each(verb: &str, network: u8) -> std::process::Child {
    let mut ip = Command::new("ip").args(["-batch", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut input = ip.stdin.take().unwrap();
    for n in 0..COUNT {
        writeln!(input, "addr {verb} 10.{network}.{}.{}/32 dev v0", n / 250, n % 250).unwrap();
    }
    ip
}

/// The kernel continues a list at a position, so it skips an entry if an earlier one is deleted.
#[test]
fn a_list_of_addresses_is_complete_or_an_error_while_others_are_deleted() {
    enter();
    for network in [1, 2] {
        assert!(for_each("add", network).wait().unwrap().success());
    }
    let mut kernel = Requests::open().unwrap();
    let mut count = || {
        let all = kernel.list(Duration::from_secs(30))?;
        std::io::Result::Ok(all.iter().filter(|a| a.ip.to_string().starts_with("10.2.")).count())
    };
    let mut deleting = for_each("del", 1);
    while deleting.try_wait().unwrap().is_none() {
        match count() {
            Ok(count) => assert_eq!(count, COUNT as usize),
            Err(e) => assert_eq!(e.kind(), std::io::ErrorKind::ResourceBusy),
        }
    }
    assert_eq!(count().unwrap(), COUNT as usize);
}
