//! The keys of the configuration file, from the tables that the parser reads it with.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::record::{self, list};

#[test]
fn released_keys_of_the_configuration_remain() {
    let mut keys = Keys::new();
    describe(
        "vipd.toml",
        &serde_json::from_str(&vipd_formats::config::schema()).unwrap(),
        &mut keys,
    );
    record::hold(&["key"], keys.into_iter().map(|(key, all)| format!("key {key} {}", list(all))));
}

/// The values of each key with its verb.
type Keys = BTreeMap<String, BTreeSet<String>>;

fn describe(path: &str, schema: &Value, keys: &mut Keys) {
    let each = |keyword: &str| schema[keyword].as_array().into_iter().flatten();
    let child = |key: &str| format!("{path}.{key}").trim_start_matches("vipd.toml.").to_owned();
    for one in each("anyOf") {
        describe(path, one, keys);
    }
    let kinds = each("type").chain([&schema["type"]]).filter_map(Value::as_str);
    let takes = kinds.flat_map(|kind| values(kind, schema));
    let takes = takes.chain(each("enum").map(Value::to_string));
    keys.entry(format!("{path} takes")).or_default().extend(takes);
    if let Some(properties) = schema["properties"].as_object() {
        let required = each("required").filter_map(Value::as_str).map(str::to_owned);
        keys.entry(format!("{path} needs")).or_default().extend(required);
        for (key, of) in properties {
            describe(&child(key), of, keys);
        }
    }
    for (path, of) in [(child("*"), "additionalProperties"), (format!("{path}[]"), "items")] {
        if schema[of].is_object() {
            describe(&path, &schema[of], keys);
        }
    }
}

fn values(kind: &str, schema: &Value) -> Vec<String> {
    let words: &[&str] = match (kind, schema["pattern"].as_str()) {
        ("integer", _) if schema["minimum"].is_number() => {
            return vec![format!("{}..{}", schema["minimum"], schema["maximum"])];
        }
        ("string", Some(time)) if time.ends_with("never$") => &["a time", "\"never\""],
        ("string", Some(time)) if time.contains("(ms|") => &["a time"],
        ("string", Some("^/")) => &["a path"],
        ("string", Some(_)) => &["a string of a fixed form"],
        ("string", None) => &["a string"],
        ("integer", _) => &["an integer"],
        ("boolean", _) => &["true", "false"],
        ("array", _) => &["a list"],
        ("object", _) => &["a table"],
        _ => panic!("unknown type {kind}"),
    };
    words.iter().map(|word| (*word).to_owned()).collect()
}
