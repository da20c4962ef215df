//! The fields of all JSON documents, with their types.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::record::{self, list};
use super::schemas;

/// The type of a key that may be left out.
const MISSING: &str = "missing";

#[test]
fn released_json_fields_remain_with_their_types() {
    let Fields { types, words } = Fields::new();
    let types = types.into_iter().map(|(path, all)| format!("json {path} is {}", list(all)));
    let words = words.into_iter().map(|(path, all)| format!("json {path} has {}", list(all)));
    record::hold(&["json"], types.chain(words));
}

/// What can stand at each path, such as `api.status.groups[].name`.
#[derive(Default)]
pub(super) struct Fields {
    types: BTreeMap<String, BTreeSet<String>>,
    /// The values of enumerations.
    words: BTreeMap<String, BTreeSet<String>>,
}

impl Fields {
    pub(super) fn new() -> Self {
        let mut fields = Self::default();
        for (name, schema) in schemas::documents() {
            fields.describe(name, &schema, &schema, &[("#", name)]);
        }
        fields
    }

    fn add(&mut self, path: &str, kind: &str) {
        self.types.entry(path.to_owned()).or_default().insert(kind.to_owned());
    }

    /// `outer` are the definitions that contain this one, each with its path.
    fn describe(&mut self, path: &str, root: &Value, schema: &Value, outer: &[(&str, &str)]) {
        if let Some(target) = schema["$ref"].as_str() {
            if let Some((_, same)) = outer.iter().find(|(name, _)| *name == target) {
                self.add(path, &format!("like {same}"));
            } else {
                let outer = [outer, &[(target, path)]].concat();
                self.describe(path, root, root.pointer(&target[1..]).unwrap(), &outer);
            }
        }
        let each = |keyword: &str| schema[keyword].as_array().into_iter().flatten();
        for kind in each("type").chain([&schema["type"]]).filter_map(Value::as_str) {
            let is_time = kind == "string" && schema["format"] == "date-time";
            self.add(path, if is_time { "time" } else { kind });
        }
        for word in each("enum").chain(schema.get("const")) {
            self.words.entry(path.to_owned()).or_default().insert(word.to_string());
        }
        let mut parts: Vec<_> =
            each("anyOf").chain(each("oneOf")).map(|one| (path.to_owned(), one)).collect();
        for (key, of) in schema["properties"].as_object().into_iter().flatten() {
            let path = format!("{path}.{key}");
            if !each("required").any(|required| required == key) {
                self.add(&path, MISSING);
            }
            parts.push((path, of));
        }
        parts.extend(each("prefixItems").enumerate().map(|(n, of)| (format!("{path}[{n}]"), of)));
        parts.push((format!("{path}[]"), &schema["items"]));
        parts.push((format!("{path}.*"), &schema["additionalProperties"]));
        for (path, of) in parts.into_iter().filter(|(_, of)| of.is_object()) {
            self.describe(&path, root, of, outer);
        }
    }

    /// Fails unless `value` has exactly the fields of the document or field at `path`.
    pub(super) fn assert_fits(&self, path: &str, value: &Value) {
        let types = self.types.get(path).unwrap_or_else(|| panic!("{path} is in no schema"));
        if let Some(same) = types.iter().find_map(|kind| kind.strip_prefix("like ")) {
            return self.assert_fits(same, value);
        }
        let fits =
            types.contains(type_of(value)) || (value.is_string() && types.contains("string"));
        assert!(fits, "{path} is {value}, not {types:?}");
        for (n, item) in value.as_array().into_iter().flatten().enumerate() {
            let in_tuple = Some(format!("{path}[{n}]")).filter(|at| self.types.contains_key(at));
            self.assert_fits(&in_tuple.unwrap_or_else(|| format!("{path}[]")), item);
        }
        let prefix = format!("{path}.");
        let keys = self.types.iter().filter_map(|(at, all)| Some((at.strip_prefix(&prefix)?, all)));
        let keys: BTreeMap<_, _> = keys.filter(|(key, _)| !key.contains(['.', '['])).collect();
        // The schema of an object without keys allows any.
        let Some(object) = value.as_object().filter(|_| !keys.is_empty()) else { return };
        for (key, value) in object {
            let key = if keys.contains_key("*") { "*" } else { key };
            self.assert_fits(&format!("{prefix}{key}"), value);
        }
        for (key, types) in keys {
            let is_there = key == "*" || types.contains(MISSING) || object.contains_key(key);
            assert!(is_there, "{path} has no {key}: {value}");
        }
    }
}

/// The type of a value, as the records call it.
pub(super) fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(text) if text.parse::<jiff::Timestamp>().is_ok() => "time",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
