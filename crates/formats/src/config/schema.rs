//! Converts the descriptions of the keys into a JSON schema and into reference documentation.

use std::fmt::Write as _;

use serde_json::{Map, Value, json};

use super::sections::FILE;
use super::table::{Key, Kind, Need, Table};

/// The JSON schema (draft 7) of the file, for editors.
pub fn schema() -> String {
    let mut root = table(&FILE);
    if let Value::Object(map) = &mut root {
        map.insert("$schema".to_owned(), json!("http://json-schema.org/draft-07/schema#"));
        map.insert("title".to_owned(), json!("vipd.toml"));
    }
    format!("{root:#}\n")
}

fn table(table: &Table) -> Value {
    let required: Vec<_> =
        table.keys.iter().filter(|k| matches!(k.need, Need::Required)).map(|k| k.name).collect();
    let properties: Map<_, _> =
        table.keys.iter().map(|k| (k.name.to_owned(), property(k))).collect();
    json!({
        "type": "object",
        "description": table.doc,
        "additionalProperties": false,
        "required": required,
        "properties": properties,
    })
}

fn property(key: &Key) -> Value {
    let mut value = kind(&key.kind);
    if let Value::Object(map) = &mut value {
        let doc = match key.need {
            Need::Required => format!("{} Required.", key.doc),
            Need::Optional(without) => format!("{} Default: {without}.", key.doc),
            Need::Default(default) => {
                if let Some(default) = as_json(&key.toml(default)) {
                    map.insert("default".to_owned(), default);
                }
                key.doc.to_owned()
            }
        };
        map.insert("description".to_owned(), json!(doc));
    }
    value
}

fn as_json(default: &str) -> Option<Value> {
    let table: toml::Table = toml::from_str(&format!("v = {default}")).ok()?;
    serde_json::to_value(table.get("v")?).ok()
}

fn kind(kind: &Kind) -> Value {
    match kind {
        Kind::Text(form) => match form.pattern {
            Some(pattern) => json!({ "type": "string", "pattern": pattern }),
            None => json!({ "type": "string" }),
        },
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::Int { min, max } => json!({ "type": "integer", "minimum": min, "maximum": max }),
        Kind::Time { never, .. } => {
            let pattern = r"^[0-9]+(\.[0-9]+)?(ms|s|m|h)$";
            let pattern = if *never { format!("{pattern}|^never$") } else { pattern.to_owned() };
            json!({ "type": "string", "pattern": pattern })
        }
        Kind::Choice(words) => json!({ "enum": words }),
        Kind::List { of, min, max } => {
            json!({ "type": "array", "items": self::kind(of), "minItems": min, "maxItems": max })
        }
        Kind::Either(form, t) => {
            json!({ "anyOf": [self::kind(&Kind::Text(form)), table(t)] })
        }
        Kind::Map { of, .. } => {
            json!({ "type": "object", "additionalProperties": self::kind(of) })
        }
        Kind::Table(t) => table(t),
        Kind::Agent(of) => {
            let mut one = table(of);
            one["additionalProperties"] = json!({ "type": ["string", "integer", "boolean"] });
            one
        }
        Kind::Devices { of, max } => {
            let one = self::kind(&Kind::Agent(of));
            json!({ "anyOf": [one.clone(), { "type": "array", "items": one, "maxItems": max }] })
        }
        Kind::Tables { of, max } => {
            json!({ "type": "array", "items": table(of), "maxItems": max })
        }
    }
}

/// All keys with their defaults and meanings, as Markdown tables.
pub fn reference() -> String {
    let mut out = String::new();
    for t in FILE.descendants() {
        let is_table = t.header.starts_with('[');
        let title = if is_table { format!("`{}`", t.header) } else { t.header.to_owned() };
        let _ =
            write!(out, "### {title}\n\n{}\n\n| key | default | meaning |\n|---|---|---|\n", t.doc);
        for key in t.keys {
            let default = match key.need {
                Need::Required => "required".to_owned(),
                Need::Optional(without) => without.to_owned(),
                Need::Default(default) => format!("`{}`", key.toml(default)),
            };
            let _ = writeln!(out, "| `{}` | {default} | {} |", key.name, key.doc);
        }
        out.push('\n');
    }
    out
}

/// All keys with their defaults and meanings, as the man page `vipd.toml(5)`.
pub fn manual() -> String {
    let mut out =
        ".TH vipd.toml 5 \"\" vipd vipd\n.SH NAME\nvipd.toml \\- configuration of vipd\n.SH \
         DESCRIPTION\nA TOML file, the same on every host. \\fBvipctl check\\fR points at every \
         mistake and says what the file means. Examples are in /usr/share/doc/vipd/examples.\n"
            .to_owned();
    for table in FILE.descendants() {
        let _ = write!(out, ".SH \"{}\"\n{}\n", roff(table.header), roff(table.doc));
        for key in table.keys {
            let default = match key.need {
                Need::Required => "required".to_owned(),
                Need::Optional(without) => without.to_owned(),
                Need::Default(default) => format!("default: {}", key.toml(default)),
            };
            let (name, default, doc) = (roff(key.name), roff(&default), roff(key.doc));
            let _ = write!(out, ".TP\n\\fB{name}\\fR ({default})\n{doc}\n");
        }
    }
    out += ".SH \"SEE ALSO\"\n.BR vipd (8),\n.BR vipctl (8)\n";
    out
}

/// Escapes text for a man page, and removes back quotes.
fn roff(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-").replace('`', "").replace('"', "\\(dq");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}
