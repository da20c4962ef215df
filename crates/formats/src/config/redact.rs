//! Hides the parts of a configuration that may be secret, by their place and whatever they look like:
//! the arguments of commands, each `body` and `recipient`, and the paths of URLs.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::secrets::{HIDDEN, may_be_secret, without_secrets};
use super::{Diagnostic, Span};

/// The keys whose value is a program with its arguments.
const COMMANDS: [&str; 2] = ["run", "command"];
/// The keys whose whole value is hidden.
const FREE_TEXTS: [&str; 2] = ["body", "recipient"];

/// A string in a file.
struct Value<'a> {
    key: &'a str,
    /// Whether another value comes before it in the same list.
    follows_another: bool,
    /// Its place, without the quotes.
    span: Span,
    text: &'a str,
}

impl Value<'_> {
    /// The part that may be secret.
    fn secret(&self) -> Option<Span> {
        let from = |offset: usize| self.span.start + offset..self.span.end;

        if COMMANDS.contains(&self.key) {
            // By mistake, the whole command may be one string.
            let start = if self.follows_another { 0 } else { self.text.find(' ')? + 1 };
            return Some(from(start));
        }

        let is_named_as_secret = may_be_secret(self.key)
            && !self.text.starts_with('/')
            && !self.key.ends_with("-credential");
        if FREE_TEXTS.contains(&self.key) || is_named_as_secret {
            return Some(from(0));
        }

        match url_paths(self.text).next() {
            Some(path) => Some(from(path.start)),
            None => (without_secrets(self.text) != self.text).then(|| from(0)),
        }
    }

    /// Whether it has the dots that vipd prints in the place of a secret.
    fn is_hidden(&self) -> bool {
        let restored = self.text.replace(HIDDEN, "secret");
        let is_hidden_by_name = restored != self.text && without_secrets(&restored) == self.text;

        let is_cut = self.text.strip_suffix(HIDDEN).is_some_and(|before| {
            let ends_url = before.contains("://") && before.ends_with(['/', '?']);
            before.is_empty() || ends_url || before.ends_with(['=', ':'])
        });
        is_hidden_by_name || is_cut
    }
}

/// The strings and the comments of a text, which need not be valid TOML.
fn scan(text: &str) -> (Vec<Value<'_>>, Vec<Span>) {
    let (mut values, mut comments) = (Vec::new(), Vec::new());
    let mut key = "";
    let mut follows_another = false;

    let source = Source::new(text);
    let mut tokens = source.lex().filter(|token| token.kind() != TokenKind::Whitespace).peekable();
    while let Some(token) = tokens.next() {
        let span = token.span().start()..token.span().end();
        let is_key = tokens.peek().is_some_and(|next| next.kind() == TokenKind::Equals);

        if token.kind() == TokenKind::Comment {
            comments.push(span.start + 1..span.end);
        } else if is_key {
            key = text[span].trim_matches(['"', '\'']);
            follows_another = false;
        } else if token.kind().encoding().is_some() {
            let span = without_quotes(text, span, token.kind());
            values.push(Value { key, follows_another, text: &text[span.clone()], span });
            follows_another = true;
        }
    }
    (values, comments)
}

/// The closing quote may be missing.
fn without_quotes(text: &str, span: Span, kind: TokenKind) -> Span {
    let is_long = matches!(kind, TokenKind::MlBasicString | TokenKind::MlLiteralString);
    let (quote, rest) = text[span.clone()].split_at(if is_long { 3 } else { 1 });

    let start = span.start + quote.len();
    start..start + rest.strip_suffix(quote).unwrap_or(rest).len()
}

/// What follows the host of each URL in a text. A URL with a login counts as a whole.
fn url_paths(text: &str) -> impl Iterator<Item = Span> {
    let mut from = 0;
    let next_url = move || {
        let start = from + text[from..].find("://")? + "://".len();
        let is_end = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '<' | '>');
        let url = text[start..].split(is_end).next()?;
        from = start + url.len();

        let path = url.find(['/', '?', '#']).map_or(url.len(), |at| at + 1);
        Some(if url.contains('@') { start..from } else { start + path..from })
    };
    std::iter::from_fn(next_url).filter(|path| !path.is_empty())
}

/// The places of all that may be secret, in their order. A comment may be a setting that was turned off.
fn secrets(text: &str) -> Vec<Span> {
    let (values, comments) = scan(text);
    let mut all: Vec<_> = values.iter().filter_map(Value::secret).collect();

    for comment in comments {
        let words = text[comment.clone()].trim_start_matches(['#', ' ']);
        let offset = comment.end - words.len();

        let settings = scan(words).0;
        let found = settings.iter().filter_map(Value::secret).chain(url_paths(words));
        all.extend(found.map(|span| span.start).min().map(|start| offset + start..comment.end));
    }

    all.retain(|span| !span.is_empty());
    all.sort_by_key(|span| span.start);
    all
}

/// Replaces the parts of `text` at `spans`, which are in order and do not overlap.
fn replace(text: &str, spans: impl IntoIterator<Item = Span>, by: fn(&str) -> String) -> String {
    let mut out = String::with_capacity(text.len());
    let mut copied = 0;
    for span in spans {
        out += &text[copied..span.start];
        out += &by(&text[span.clone()]);
        copied = span.end;
    }
    out + &text[copied..]
}

/// A file with dots in the place of all that may be secret.
pub fn file(text: &str) -> String {
    replace(text, secrets(text), |_| HIDDEN.to_owned())
}

/// The same without the words of its comments, for somebody who does not run the cluster.
pub fn file_for_others(text: &str) -> String {
    file(&replace(text, scan(text).1, |_| String::new()))
}

/// A file with a star for each byte that may be secret, so that diagnostics keep their places.
pub fn starred(text: &str) -> String {
    replace(text, secrets(text), stars)
}

/// As many stars as `secret` has bytes. Its lines stay.
pub(super) fn stars(secret: &str) -> String {
    secret.bytes().map(|byte| if byte == b'\n' { '\n' } else { '*' }).collect()
}

/// Any text with dots in the place of the path of each URL.
pub fn urls(text: &str) -> String {
    replace(text, url_paths(text), |_| HIDDEN.to_owned())
}

/// An error for each value of `text` in which vipd has hidden a secret, unless the file `before` has it too.
pub fn hidden_values(text: &str, before: &str) -> Vec<Diagnostic> {
    let (known, _) = scan(before);
    let is_known =
        |value: &Value<'_>| known.iter().any(|old| (old.key, old.text) == (value.key, value.text));

    let error = |value: &Value<'_>| {
        Diagnostic::error(
            value.span.clone(),
            format!("vipd has hidden a secret in `{}`", value.key),
        )
        .label("`vipctl config` and `vipctl report` print dots in its place")
        .help("put the real value back, or change the real file with `sudo vipctl edit`")
    };
    scan(text).0.iter().filter(|value| value.is_hidden() && !is_known(value)).map(error).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_by_its_place_and_the_result_is_recognised() {
        for (text, shown) in [
            ("run = ['/bin/cli', '-a', \"s3cret\"]", "run = ['/bin/cli', '...', \"...\"]"),
            (
                "run = [\n '/x', # why\n \"\"\"s3\ncret\"\"\",\n]",
                "run = [\n '/x', # why\n \"\"\"...\"\"\",\n]",
            ),
            (
                "p = { command = ['/x', 's3cret'], u = 'me' }",
                "p = { command = ['/x', '...'], u = 'me' }",
            ),
            ("\"body\" = '{\"key\": \"s3cret\"}'", "\"body\" = '...'"),
            ("recipient = 's3cret'", "recipient = '...'"),
            ("url = 'https://chat:8443/hooks/s3cret'", "url = 'https://chat:8443/...'"),
            (
                "patroni = ['http://a?s3cret', 'http://b/']",
                "patroni = ['http://a?...', 'http://b/']",
            ),
            ("snmp-auth-pass = 's3cret'", "snmp-auth-pass = '...'"),
        ] {
            assert_eq!(file(text), shown);
            assert_eq!(starred(text).len(), text.len());
            assert!(hidden_values(text, "").is_empty(), "{text}");
            assert!(!hidden_values(shown, text).is_empty(), "{shown}");
            assert!(hidden_values(shown, shown).is_empty(), "{shown}");
        }
    }

    #[test]
    fn no_comment_and_no_mistake_shows_a_secret() {
        for text in [
            "## run = ['/x', 's3cret']",
            "a = 1 # was https://chat/s3cret",
            "run = '/x s3cret'",
            "run = ['/x', 's3cret",
            "ulr = 'https://me:s3cret@chat'",
        ] {
            assert!(!file(text).contains("s3cret"), "{}", file(text));
        }
        assert_eq!(file_for_others("a = 1 # the password is s3cret\n"), "a = 1 #\n");
    }

    #[test]
    fn other_values_stay_and_dots_of_the_operator_are_accepted() {
        let text = "secret = '/etc/vipd/secret' # See \"Keys\".\nrun = ['/etc/vipd/healthy']\n\
                    proxy = { unit = 'nginx.service', run = 'active' }\npassword-credential = 'bmc'";
        assert_eq!(file(text), text);

        let own = "run = ['/usr/bin/logger', 'switching...', 'a ... b']\nbody = 'Alert... ${text}'";
        assert_eq!(hidden_values(own, ""), []);
    }

    #[test]
    fn a_secret_that_was_hidden_by_its_name_is_recognised() {
        for value in ["--password=...", "me:...", "Authorization: ...", "curl http://a/b?... -d x"]
        {
            assert_eq!(hidden_values(&format!("run = ['/x', '{value}']"), "").len(), 1, "{value}");
        }
    }
}
