//! The files of other programs that `doctor` and `migrate` read: network settings, keepalived's file and
//! shell scripts.

#![no_main]
#![allow(dead_code, reason = "only the parsers of these private modules are used")]

#[path = "../../src/ctl/doctor/mentions.rs"]
mod mentions;

use std::net::IpAddr;
use std::path::Path;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use vipd_formats::config::{self, Config};

use vipd_import::shell::effects::Commands;

const WITH_HOOK: &str = "cluster = { name = 'c' }\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
                         [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n\
                         [[hook]]\nrun = ['/notify']\n";
const NETWORK_FILES: [&str; 3] =
    ["/etc/netplan/a.yaml", "/etc/network/interfaces", "/etc/sysconfig/network/routes"];

static CONFIG: LazyLock<Config> = LazyLock::new(|| config::parse(WITH_HOOK).expect("a file").0);

fuzz_target!(|text: &str| {
    // The fuzzer would take long to spell an address.
    for ip in ["192.0.2.9", "2001:db8::9"] {
        let text = text.replace('@', ip);
        let ip: IpAddr = ip.parse().expect("an address");
        mentions::in_keepalived_file(ip, &text);
        for path in NETWORK_FILES {
            mentions::in_network_file(ip, Path::new(path), &text);
        }
    }

    for found in Commands::of_file(&CONFIG, |_| Some(text.to_owned())) {
        let unit = "nginx.service";
        assert!(found.manages(unit) || !(found.starts(unit) || found.stops(unit)));
        found.looks_for(unit);
        found.is_only_about(unit);
    }
});
