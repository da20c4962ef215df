//! Reads any bytes as a request to `vipd --scripts`, which runs as root. No script is run.
#![no_main]

use std::path::Path;

use libfuzzer_sys::fuzz_target;
use vipd_formats::config::Script;
use vipd_linux::process::commands::Request;
use vipd_linux::process::root::list::{List, Reader};
use vipd_linux::process::root::scripts::variables;

fuzz_target!(|bytes: &[u8]| {
    let Ok(request) = serde_json::from_slice::<Request>(bytes) else { return };
    let fixed = variables(&[], "");
    let env = variables(&request.env.unwrap_or_default(), "");
    for (name, value) in env.strip_suffix(&fixed[..]).expect("the fixed variables come last") {
        assert!(name.starts_with("VIPD_") || name.starts_with("CRM_alert_"));
        assert!(!name.ends_with("_DIR"));
        assert!(!value.contains(|c: char| c.is_control() || "$`;&|<>()*?'\"\\".contains(c)));

        let is_word = |word: &str| !word.contains(['/', ' ']) && !word.starts_with(['.', '-']);
        match name.as_str() {
            "VIPD_REASON" | "VIPD_TEXT" | "CRM_alert_desc" => {}
            "VIPD_INCIDENTS" => assert!(value.split(' ').all(is_word)),
            _ => assert!(is_word(value)),
        }
    }
    let mut list = List::default();
    list.add_text(Path::new("allowed"), "script root /bin/notify @STATE @PRIORITY");
    let script = Script { user: request.user, recipient: String::new(), argv: request.argv };
    if list.check_script(&script, Reader::Anybody).is_ok() {
        assert!(script.user == "root" && script.argv.len() == 3 && script.argv[0] == "/bin/notify");
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "@+".contains(c);
        assert!(script.argv[1..].concat().chars().all(is_plain));
    }
});
