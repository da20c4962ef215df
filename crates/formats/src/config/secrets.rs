//! Says what a secret is, and hides secrets in command lines, URLs and the output of programs.

use serde::Serialize;
use serde_json::Value;

/// The name of a secret contains one of these words,
const WORDS: [&str; 4] = ["passw", "passphrase", "secret", "token"];
/// or is one of these.
const NAMES: [&str; 6] = ["community", "hexadecimal-kg", "apikey", "api-key", "pass", "psk"];
/// A name with one of these endings only says where the secret comes from.
const SOURCES: [&str; 3] = ["-script", "-file", "-prompt"];
/// These endings suggest a secret. That is enough to hide a value, but not to refuse a file.
const HINTS: [&str; 7] =
    ["pass", "pwd", "api-key", "apikey", "private-key", "authorization", "bearer"];
/// What is printed in the place of a secret.
pub(super) const HIDDEN: &str = "...";

/// Whether a name, written in lower case and with `-`, is that of a secret. Such a value may not
/// be a parameter in the configuration, and is hidden in texts.
pub fn is_secret(name: &str) -> bool {
    let is_source = SOURCES.iter().any(|ending| name.ends_with(ending));
    !is_source && (WORDS.iter().any(|word| name.contains(word)) || NAMES.contains(&name))
}

/// Whether the value with this name is hidden.
pub(super) fn may_be_secret(name: &str) -> bool {
    is_secret(name) || HINTS.iter().any(|ending| name.ends_with(ending))
}

/// Replaces what is secret: passwords and tokens that have a name, and in URLs the user, the
/// password and the query. Of `url = "..."`, which is a webhook, only the host remains.
pub fn without_secrets(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let is_word = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
        let end = rest.find(|c| !is_word(c)).unwrap_or(rest.len()).max(first.len_utf8());
        let (word, after) = rest.split_at(end);
        let before = out.trim_end_matches([' ', '=', '"', '\'']);
        let is_webhook = before.ends_with("url") && out[before.len()..].contains('=');
        out += word;
        rest = after;
        if let Some(url) = after.strip_prefix("://") {
            let end = url.find(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '<' | '>'));
            let (url, after) = url.split_at(end.unwrap_or(url.len()));
            out += "://";
            out += &shown_url(url, is_webhook);
            rest = after;
        } else if let Some(separator) = separator_of_secret(word, after) {
            out += separator;
            rest = &after[separator.len()..];
            let end = end_of_secret(word, &out, rest);
            out += if end > 0 { HIDDEN } else { "" };
            rest = &rest[end..];
        }
    }
    out
}

/// The host of a webhook's URL. Its path is often a secret.
pub(super) fn webhook(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    format!("{scheme}://{}", shown_url(rest, true))
}

/// The host of a URL, for a name; `None` if it has no scheme.
pub(super) fn host(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    rest.split(['/', '?']).next()?.rsplit('@').next()
}

/// All texts of a value without their secrets.
pub fn json_without_secrets(value: &impl Serialize) -> Value {
    fn hide(value: &mut Value) {
        match value {
            Value::String(text) => *text = without_secrets(text),
            Value::Array(all) => all.iter_mut().for_each(hide),
            Value::Object(all) => all.values_mut().for_each(hide),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    let mut value = serde_json::to_value(value).unwrap_or_default();
    hide(&mut value);
    value
}

/// What to show of a URL, without its scheme.
fn shown_url(url: &str, is_webhook: bool) -> String {
    let (authority, rest) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
    // A password may contain a slash.
    if rest.contains('@') {
        return HIDDEN.to_owned();
    }
    let host = authority.rsplit('@').next().unwrap_or_default();
    let (path, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    match (is_webhook, path.len(), query.len()) {
        (true, 2.., _) => format!("{host}/{HIDDEN}"),
        (_, _, 0) => format!("{host}{path}"),
        _ => format!("{host}{path}?{HIDDEN}"),
    }
}

/// What stands between a name and its secret value; `None` if no secret follows.
fn separator_of_secret<'a>(word: &str, after: &'a str) -> Option<&'a str> {
    let name = word.to_lowercase().replace('_', "-");
    let is_user = matches!(&*name, "-u" | "--user" | "--proxy-user" | "proxy-user");
    let has_secret_name = may_be_secret(name.trim_start_matches('-'));
    let is_proxy = name.ends_with("proxy") && !has_secret_name;
    if !is_user && !is_proxy && !has_secret_name {
        return None;
    }
    let is_separator = |c: char| matches!(c, ' ' | '\t' | '=' | ':' | ',' | '"' | '\'');
    let end = after.find(|c| !is_separator(c)).unwrap_or(after.len());
    let separator = &after[..end];
    if is_proxy {
        // curl also takes `NAME:PASSWORD@HOST` without a scheme.
        let (login, _) = after[end..].split(char::is_whitespace).next()?.rsplit_once('@')?;
        if !login.contains(':') || login.contains("://") {
            return None;
        }
    }
    if is_user || is_proxy {
        // `curl -u NAME:PASSWORD`: the secret follows the colon.
        let user = end + after[end..].find(|c: char| is_separator(c) || c == '\n')?;
        return after[user..].starts_with(':').then(|| &after[..=user]);
    }
    // `--password x`, and in a list `"--password", "x"`.
    let is_option = (word.starts_with("--") || name == "bearer") && end > 0;
    // `secret = "/etc/vipd/secret"` in vipd.toml is the path of a file.
    let is_path = word == "secret" && separator.ends_with("= \"") && after[end..].starts_with('/');
    // `token-service: no answer` is a message about a group or a check.
    let last_word = name.rsplit('-').next().unwrap_or_default();
    let is_subject =
        separator == ": " && word == name && last_word != "key" && !may_be_secret(last_word);
    if is_path || is_subject || word == "password-credential" {
        return None;
    }
    (is_option || separator.contains(['=', ':'])).then_some(separator)
}

/// Where the secret at the start of `rest` ends. In quotes, it may contain spaces.
fn end_of_secret(name: &str, before: &str, rest: &str) -> usize {
    let line = before.rsplit('\n').next().unwrap_or_default();
    let quote = ['"', '\''].into_iter().find(|quote| line.matches(*quote).count() % 2 == 1);
    let has_spaces = quote.is_some() || name.eq_ignore_ascii_case("authorization");
    let is_end = |c: char| c == '\n' || Some(c) == quote || (!has_spaces && c.is_whitespace());
    rest.find(is_end).unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_in_command_lines_urls_and_output() {
        let rows = [
            ("url = \"https://x.example/hooks/T0/s3cret\"", "url = \"https://x.example/...\""),
            (
                "patroni = [\"http://u:s3cret@10.0.0.1:8008/a\", \"http://10.0.0.2:8008\"]",
                "patroni = [\"http://10.0.0.1:8008/a\", \"http://10.0.0.2:8008\"]",
            ),
            ("http://10.0.0.1/a?token=s3cret gives 503", "http://10.0.0.1/a?... gives 503"),
            ("no answer: postgres://app:s3cret@db:5432/app", "no answer: postgres://db:5432/app"),
            ("postgres://app:s3/cret@db/app", "postgres://..."),
            (
                "run = [\"/x\", \"--password=s3 cret\", \"-v\"]",
                "run = [\"/x\", \"--password=...\", \"-v\"]",
            ),
            (
                "run = [\"/x\", \"--password\", \"s3cret\"]",
                "run = [\"/x\", \"--password\", \"...\"]",
            ),
            ("[\"curl\", \"-u\", \"me:s3cret\"]", "[\"curl\", \"-u\", \"me:...\"]"),
            ("journalctl -u vipd; curl --user me:s3cret", "journalctl -u vipd; curl --user me:..."),
            ("proxy-user = \"me:s3cret\"", "proxy-user = \"me:...\""),
            ("proxy = \"me:s3cret@10.0.0.5:3128\"", "proxy = \"me:...\""),
            ("https_proxy=me:s3cret@gw curl", "https_proxy=me:... curl"),
            ("proxy = \"http://me:s3cret@gw:3128\"", "proxy = \"http://gw:3128\""),
            ("812 /x --db-password s3cret -v", "812 /x --db-password ... -v"),
            ("PGPASSWORD=s3,cret psql\nok", "PGPASSWORD=... psql\nok"),
            ("host=db password='s3 cret' user=app", "host=db password='...' user=app"),
            ("aws --secret-key=s3cret ec2", "aws --secret-key=... ec2"),
            ("AWS_SECRET_ACCESS_KEY=s3cret", "AWS_SECRET_ACCESS_KEY=..."),
            ("aws_secret_access_key = s3cret", "aws_secret_access_key = ..."),
            ("SecretAccessKey: s3cret", "SecretAccessKey: ..."),
            ("secret-key: s3cret", "secret-key: ..."),
            ("fence_apc --community s3cret", "fence_apc --community ..."),
            ("Authorization: Basic s3cret\nok", "Authorization: ...\nok"),
            ("{\"api_key\": \"s3cret\", \"n\": 1}", "{\"api_key\": \"...\", \"n\": 1}"),
        ];
        for (text, shown) in rows {
            assert_eq!(without_secrets(text), shown);
        }
        let url = "https://u:s3cret@x.example/hooks/s3cret?a=s3cret";
        assert_eq!((&*webhook(url), host(url)), ("https://x.example/...", Some("x.example")));
    }

    #[test]
    fn other_text_stays() {
        let text = "secret = \"/etc/vipd/secret\"\ntoken-file = \"/etc/vipd/hook.token\"\npassword authentication failed\n\
                    password-credential = \"bmc1\"\ntoken-service: no answer\n\
                    proxy = \"gw:3128\"\nproxy: haproxy@a.service: failed\n\
                    hap1 lässt 10.0.0.1:8008 aus: http://[fd00::1]:80/health";
        assert_eq!(without_secrets(text), text);
        let value = serde_json::json!({ "token": 7, "all": ["--token=s3cret"] });
        let shown = serde_json::json!({ "token": 7, "all": ["--token=..."] });
        assert_eq!(json_without_secrets(&value), shown);
    }
}
