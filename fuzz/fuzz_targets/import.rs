//! Imports any bytes as keepalived's file and as a CIB of Pacemaker. The result must be valid.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_import::{Machine, Request, Source, import};

struct OneFile;

impl Machine for OneFile {
    fn list(&self, _: &str) -> Option<Vec<String>> {
        Some(vec!["more".to_owned()])
    }

    fn read(&self, _: &str) -> Result<Vec<u8>, String> {
        Ok(b"priority 7\n".to_vec())
    }

    fn has_user(&self, name: &str) -> bool {
        name == "root"
    }
}

/// Gets the fuzzer past the beginning of each kind of file.
const FRAMES: [(&str, &str); 4] = [
    ("", ""),
    ("vrrp_instance a {\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.9\n}\n", "\n}"),
    ("<configuration>", "</configuration>"),
    (
        "<configuration><nodes><node uname='lb1'/><node uname='lb2'/></nodes><resources>",
        "</resources></configuration>",
    ),
];

fuzz_target!(|bytes: &[u8]| {
    for (before, after) in FRAMES {
        let bytes = [before.as_bytes(), bytes, after.as_bytes()].concat();
        let source =
            |n| Source { host: format!("lb{n}"), name: "file".to_owned(), bytes: bytes.clone() };
        let request = Request {
            sources: (1..=if bytes.starts_with(b"<") { 1 } else { 2 }).map(source).collect(),
            addresses: [1, 2].map(|n| (format!("lb{n}"), [192, 0, 2, n].into())).into(),
            dir: "/etc/vipd".to_owned(),
            ..Request::default()
        };
        if let Ok(made) = import(&request, &OneFile) {
            assert!(vipd_formats::config::parse(&made.toml).is_ok(), "{}", made.toml);
        }
    }
});
