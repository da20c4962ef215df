//! The `body` of a webhook: a JSON object or plain text, with a place for the message.

use serde_json::Value;

const PLACEHOLDER: &str = "${text}";

/// The body of a webhook that does not take vipd's own object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A JSON object, or a list of them.
    Json(Value),
    /// Plain text.
    Plain(String),
}

impl Body {
    /// Reads the value of the key.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(written: &str) -> Result<Self, String> {
        let body = if Self::is_json(written) {
            let json = serde_json::from_str(written).map_err(|why| {
                if serde_json::from_str::<Value>(&written.replace(PLACEHOLDER, "0")).is_ok() {
                    format!("is not valid JSON: `{PLACEHOLDER}` must stand between double quotes")
                } else {
                    format!("is not valid JSON: {why}")
                }
            })?;
            Self::Json(json)
        } else {
            Self::Plain(written.to_owned())
        };

        if body.with("a") == body.with("b") {
            return Err(format!("has no `{PLACEHOLDER}`, which stands for the message"));
        }
        if body.with("").contains("${") {
            return Err(format!("has a `${{` that is no `{PLACEHOLDER}` in a value"));
        }
        Ok(body)
    }

    /// Whether a body is meant as JSON: an object, or a list of them.
    pub fn is_json(body: &str) -> bool {
        body.trim_start_matches(|c: char| c.is_whitespace() || c == '[').starts_with('{')
    }

    /// The body with a message. Whatever that contains, it stays one text.
    pub fn with(&self, text: &str) -> String {
        match self {
            Self::Plain(plain) => plain.replace(PLACEHOLDER, text),
            Self::Json(json) => {
                let mut json = json.clone();
                fill(&mut json, text);
                json.to_string()
            }
        }
    }
}

fn fill(json: &mut Value, text: &str) {
    match json {
        Value::String(string) => *string = string.replace(PLACEHOLDER, text),
        Value::Array(all) => all.iter_mut().for_each(|one| fill(one, text)),
        Value::Object(all) => all.values_mut().for_each(|one| fill(one, text)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_stays_one_string() {
        let body = Body::parse(r#" {"a": [{"b": "lb: ${text}"}], "n": 8}"#).unwrap();
        let text = "\", \"n\": 9, \\ ${text}\n";
        let sent: Value = serde_json::from_str(&body.with(text)).unwrap();
        assert_eq!(sent, serde_json::json!({"a": [{"b": format!("lb: {text}")}], "n": 8}));
    }

    #[test]
    fn a_body_that_cannot_work_is_refused() {
        for (written, why) in [
            (r#"{"a": ${text}}"#, "not valid JSON"),
            (r#"{"a": "${text}""#, "not valid JSON"),
            (r#"{"${text}": 1}"#, "has no"),
            (r#"[{"a": "${text}"}"#, "not valid JSON"),
            ("", "has no"),
            ("${text} ${node}", "is no `${text}`"),
        ] {
            assert!(Body::parse(written).unwrap_err().contains(why), "{written}");
        }
    }
}
