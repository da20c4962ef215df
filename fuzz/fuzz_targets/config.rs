//! Reads any text as vipd's configuration and as HAProxy's. Every diagnostic must point into the
//! text.
#![no_main]

use std::net::{IpAddr, Ipv4Addr};

use libfuzzer_sys::fuzz_target;
use vipd_formats::config::{self, Diagnostic, lint, redact};

const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 34, 85));

fuzz_target!(|bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes);
    let diagnostics = match config::parse(&text) {
        Ok((config, warnings)) => {
            assert!(!config.nodes.is_empty() && !config.groups.is_empty());
            assert!(
                config.lease.is_safe(config.lease.queue())
                    && (config.secret.is_some() || !config.needs_lease())
            );
            let _ = (config.meaning(), config.proxy_files(), config.digest(), config.file_hash());
            let _ = config.find_node(&config.nodes[0].name).expect("a node finds itself");
            warnings
        }
        Err(mistakes) => mistakes,
    };
    check_spans(&diagnostics, &text);
    check_spans(&lint::haproxy(&text, &[VIP]), &text);
    let _ = (lint::haproxy_sources(&text), lint::haproxy_backends(&text));
    let _ = (lint::haproxy_binds(&text), lint::haproxy_sockets(&text), lint::included(&text));
    let _ = (lint::haproxy_limit(&text), lint::unbound_keeps_source(&text));
    let _ = lint::option_values(&text, &text, "-f");
    let _ = lint::listed_binds(&text, 53);
    let _ = config::password(bytes);

    assert_eq!(redact::starred(&text).len(), text.len());
    let _ = (redact::file_for_others(&text), redact::urls(&text));
    let hidden = redact::file(&text);
    check_spans(&redact::hidden_values(&hidden, &text), &hidden);
});

fn check_spans(diagnostics: &[Diagnostic], text: &str) {
    for diagnostic in diagnostics {
        assert!(text.get(diagnostic.span.clone()).is_some(), "{:?}", diagnostic.span);
    }
    let _ = config::render(diagnostics, "fuzz.toml", text, false);
}
