//! Properties of any text: reading it never panics, and every diagnostic points into it.

use proptest::prelude::*;
use vipd_formats::config::{Diagnostic, lint, parse, render};

const EXAMPLE: &str = include_str!("../../conf/vipd.toml");

fn check_text(text: &str) {
    let found = match parse(text) {
        Ok((config, warnings)) => {
            let _ = config.meaning();
            let _ = config.find("hap1");
            assert!(!config.needs_lease() || config.secret.is_some());
            assert!(config.lease.is_safe(config.lease.queue()));
            let _ = (config.digest(), config.file_hash());
            warnings
        }
        Err(errors) => {
            assert!(errors.iter().any(|d| d.severity == vipd_formats::config::Severity::Error));
            errors
        }
    };
    let ok = |span: &std::ops::Range<usize>| text.get(span.clone()).is_some();
    let all_ok = |d: &Diagnostic| ok(&d.span) && d.related.iter().all(|(s, _)| ok(s));
    assert!(found.iter().all(all_ok));
    let _ = render(&found, "x", text, false);
    // The file may have changed since it was read.
    let _ = render(&found, "x", text.get(..text.len() / 2).unwrap_or("é"), true);
    let vips = [std::net::Ipv4Addr::new(192, 168, 34, 85).into()];
    assert!(lint::haproxy(text, &vips).iter().all(all_ok));
}

/// `conf/vipd.toml` with all its commented keys in force.
fn uncommented_example() -> String {
    EXAMPLE
        .lines()
        .map(|l| l.strip_prefix("# ").filter(|l| l.contains(" = ")).unwrap_or(l))
        .fold(String::new(), |text, l| text + l + "\n")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..Default::default() })]

    #[test]
    fn any_text_can_be_read(text in any::<String>()) {
        check_text(&text);
    }

    #[test]
    fn any_text_like_toml_can_be_read(text in "([a-z-]{1,8} ?= ?(\"[a-z0-9.:/]{0,12}\"|[0-9]{1,4}|\\[|\\]|\\{|true)\n?|\\[\\[?(node|witness|group|cluster|group.proxy)\\]?\\]\n|é|\r\n|#){0,20}") {
        check_text(&text);
    }

    #[test]
    fn any_damaged_example_can_be_read(at in 0usize..6000, len in 0usize..40, with in "\\PC{0,6}|[\\[\\]{}\"=\n#.,-]{0,4}") {
        let mut text = uncommented_example();
        let from = text.floor_char_boundary(at.min(text.len()));
        let to = text.ceil_char_boundary((from + len).min(text.len()));
        text.replace_range(from..to, &with);
        check_text(&text);
    }

    #[test]
    fn a_value_of_any_other_type_can_be_read(key in 0usize..70, value in prop_oneof![
        Just("0"), Just("-1"), Just("99999999999999999999"), Just("1.5"), Just("\"\""), Just("true"),
        Just("[]"), Just("{}"), Just("[[]]"), Just("[{}]"), Just("\"x\""), Just("1979-05-27"),
        Just("[\"\"]"), Just("\"fe80::1/64\""), Just("0xff"), Just("nan"), Just("\"5\""), Just("'''\n'''"),
    ]) {
        let text = uncommented_example();
        let mut keys = 0;
        let lines: Vec<String> = text.lines().map(|l| match l.split_once(" = ") {
            Some((k, _)) if !k.starts_with('#') => {
                keys += 1;
                if keys - 1 == key { format!("{k} = {value}") } else { l.to_owned() }
            }
            _ => l.to_owned(),
        }).collect();
        check_text(&lines.join("\n"));
    }
}

#[test]
fn odd_and_deeply_nested_files_can_be_read() {
    for text in [
        "",
        "\n",
        "\u{feff}",
        "é",
        "\"",
        "[",
        "[[",
        "a",
        "a=",
        "=",
        "\0",
        "\r",
        "x = '''",
        "a.b.c = 1",
        "[[node]]",
        "node = 1\n[[node]]",
    ] {
        check_text(text);
    }
    check_text(&"[".repeat(5000));
    check_text(&"a = {".repeat(500));
    check_text(&format!("{} = 1", "a.".repeat(500) + "a"));
    check_text(&"x\n".repeat(2000));
}
