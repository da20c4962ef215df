//! The schemas of all JSON that vipd and vipctl write, derived from the types that they write.

use std::process::Command;

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};
use vipd::api::output::Outputs;
use vipd::api::web::StatusPage;
use vipd::api::{
    ApplyReport, Connections, DecisionReport, EarlierFile, ErrorBody, FileOfHost, Health,
    HookReport, Invitation, MoveReport, ReloadReport,
};
use vipd_data::status::Status;
use vipd_linux::state::events::{Page, Record};

use crate::config::files::is_file;

/// The schema of what is written: a key is required if it is always there, even as null.
fn written<T: JsonSchema>() -> Value {
    SchemaSettings::default().for_serialize().into_generator().into_root_schema_for::<T>().into()
}

/// Each document with its name in the records. `vipctl` has one key for each of its outputs.
pub(super) fn documents() -> Vec<(&'static str, Value)> {
    vec![
        ("vipctl", written::<Outputs>()),
        ("api.apply", written::<ApplyReport>()),
        ("api.connections", written::<Connections>()),
        ("api.decision", written::<DecisionReport>()),
        ("api.drill", written::<String>()),
        ("api.error", written::<ErrorBody>()),
        ("api.earlier-files", written::<Vec<EarlierFile>>()),
        ("api.events", written::<Page>()),
        ("api.fence", written::<()>()),
        ("api.files", written::<Vec<FileOfHost>>()),
        ("api.health", written::<Health>()),
        ("api.history", written::<Vec<Record>>()),
        ("api.hook", written::<HookReport>()),
        ("api.invite", written::<Invitation>()),
        ("api.move", written::<MoveReport>()),
        ("api.reload", written::<ReloadReport>()),
        ("api.shutdown", written::<vipd::api::ShutdownReport>()),
        ("api.status", written::<Status>()),
        ("web.status", written::<StatusPage>()),
    ]
}

/// A status with every key and without a null, in which each list has one item and every name is
/// `hap1`.
pub(super) fn full_status() -> Status {
    let schema = written::<Status>();
    let mut status: Status = serde_json::from_value(sample(&schema, &schema)).unwrap();
    status.now = crate::fake::status().now;
    status
}

fn sample(root: &Value, schema: &Value) -> Value {
    let of = |schema| sample(root, schema);
    if let Some(target) = schema["$ref"].as_str() {
        return of(root.pointer(&target[1..]).unwrap());
    }
    if let Some(first) = schema["anyOf"].get(0).or(schema["oneOf"].get(0)) {
        return of(first);
    }
    if let Some(word) = schema.get("const").or(schema["enum"].get(0)).or(schema["examples"].get(0))
    {
        return word.clone();
    }
    match schema["type"].get(0).unwrap_or(&schema["type"]).as_str().unwrap() {
        "object" => {
            let keys = schema["properties"].as_object().unwrap();
            keys.iter().map(|(key, schema)| (key.clone(), of(schema))).collect()
        }
        "array" if schema["items"]["$ref"] == "#" => json!([]),
        "array" => match schema["prefixItems"].as_array() {
            Some(tuple) => tuple.iter().map(of).collect(),
            None => json!([of(&schema["items"])]),
        },
        "string" if schema["format"] == "ip" => json!("192.0.2.1"),
        "string" => json!("hap1"),
        "boolean" => json!(true),
        _ => json!(3),
    }
}

#[test]
fn the_schemas_in_conf_are_up_to_date() {
    let output = format!("{:#}\n", Value::from(schemars::schema_for!(Outputs)));
    // The descriptions are the comments in the source code.
    let status = format!("{:#}\n", written::<Status>()).replace("`None`", "null");
    let files = [("conf/output.schema.json", output), ("conf/status.schema.json", status)];
    assert_eq!(files.map(|(path, text)| is_file(path, &text)), [true; 2], "set VIPD_BLESS=1");
}

#[test]
fn vipctl_prints_each_schema() {
    for (of, title) in [("config", "vipd.toml"), ("output", "Outputs"), ("status", "Status")] {
        let printed = Command::new(env!("CARGO_BIN_EXE_vipctl")).args(["schema", of]).output();
        let schema: Value = serde_json::from_slice(&printed.unwrap().stdout).unwrap();
        assert_eq!(schema["title"], title);
    }
}
