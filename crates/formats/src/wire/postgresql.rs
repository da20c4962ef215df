//! The start of a PostgreSQL session: the server's first messages
//! (PostgreSQL documentation, "Message Formats", protocol 3.0).

/// No message before a session starts is longer; libpq has the same limit.
const LONGEST: usize = 30_000;

/// A message from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// The client must authenticate, by the method with this number.
    Authentication(u32),
    /// The client is authenticated; more messages follow.
    Welcome,
    /// The session is ready.
    Ready,
    /// The server refuses the client.
    Refusal(Refusal),
    /// A message that does not matter here.
    Other(u8),
}

/// An error that ends the session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refusal {
    /// Its SQLSTATE; empty if the server could not send one.
    pub code: String,
    /// Its text.
    pub text: String,
}

/// `PgBouncer` has this one code for its own refusals, so only the text tells them apart.
const POOLER: &str = "08P01";
const POOLER_DEMANDS_TLS: &str = "SSL required";
/// No line of its HBA file lets the client in. The text depends on the version.
const POOLER_HAS_NO_RULE: [&str; 2] = ["login rejected", "no authentication method is found"];
const POOLER_REFUSES_USER: [&str; 4] = [
    "no such user",
    "not allowed",
    "\"trust\" authentication failed",
    "certificate authentication failed",
];

impl Refusal {
    /// Whether the server refuses only this client, and may serve others: the login failed (class
    /// 28), the user may not use this database (42501), or a pooler says the like.
    pub fn is_about_the_client(&self) -> bool {
        self.code.starts_with("28")
            || self.code == "42501"
            || self.may_depend_on_tls()
            || self.is_of_pooler(&POOLER_REFUSES_USER)
    }

    /// Whether a pooler accepts no client without TLS.
    pub fn demands_tls(&self) -> bool {
        self.is_of_pooler(&[POOLER_DEMANDS_TLS])
    }

    /// Whether the server may accept this client with TLS if it came without, or the reverse: the
    /// lines of an HBA file can be for one of them only.
    pub fn may_depend_on_tls(&self) -> bool {
        self.code == "28000" || self.demands_tls() || self.is_of_pooler(&POOLER_HAS_NO_RULE)
    }

    fn is_of_pooler(&self, texts: &[&str]) -> bool {
        self.code == POOLER && texts.iter().any(|text| self.text.starts_with(text))
    }
}

/// Bytes that no PostgreSQL server sends first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the answer is not from PostgreSQL")]
pub struct NotPostgresql;

/// The first message in `bytes`, and its length; `None` if it is incomplete.
///
/// # Errors
/// The bytes cannot be a message.
pub fn message(bytes: &[u8]) -> Result<Option<(Message, usize)>, NotPostgresql> {
    let Some((&kind, after)) = bytes.split_first() else { return Ok(None) };
    if !matches!(kind, b'R' | b'E' | b'N' | b'S' | b'K' | b'Z' | b'v') {
        return Err(NotPostgresql);
    }
    let Some(&length) = after.first_chunk::<4>() else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if !(4..=LONGEST).contains(&length) {
        // A server that cannot fork answers in the old format: an E and a text.
        return if kind == b'E' { protocol_2_error(after) } else { Err(NotPostgresql) };
    }
    let Some(body) = after.get(4..length) else { return Ok(None) };
    let number = || body.first_chunk().map(|b| u32::from_be_bytes(*b)).ok_or(NotPostgresql);
    let message = match kind {
        b'R' => match number()? {
            0 => Message::Welcome,
            way => Message::Authentication(way),
        },
        b'E' => Message::Refusal(refusal(body)),
        b'Z' => Message::Ready,
        other => Message::Other(other),
    };
    Ok(Some((message, length + 1)))
}

/// An error of protocol 2: a text that ends with a NUL.
fn protocol_2_error(text: &[u8]) -> Result<Option<(Message, usize)>, NotPostgresql> {
    match text.iter().position(|b| *b == 0) {
        Some(end) => {
            let refusal = Refusal { code: String::new(), text: printable(&text[..end]) };
            Ok(Some((Message::Refusal(refusal), end + 2)))
        }
        None if text.len() > LONGEST => Err(NotPostgresql),
        None => Ok(None),
    }
}

/// An error of protocol 3: fields with a letter and a text, each ending with a NUL.
fn refusal(body: &[u8]) -> Refusal {
    let mut found = Refusal::default();
    for field in body.split(|b| *b == 0) {
        match field.split_first() {
            Some((b'C', code)) => found.code = printable(code),
            Some((b'M', text)) => found.text = printable(text),
            Some(_) | None => {}
        }
    }
    found
}

/// Text without control characters, and of limited length.
fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().filter(|c| !c.is_control()).take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
        [&[kind], &length[..], body].concat()
    }

    #[test]
    fn each_answer_has_its_message() {
        let error = b"SFATAL\0VFATAL\0C57P03\0Mthe database system is starting up\0\0";
        let refusal =
            Refusal { code: "57P03".into(), text: "the database system is starting up".into() };
        let rows = [
            (bytes(b'R', &[0, 0, 0, 10, b'S', 0, 0]), Message::Authentication(10)),
            (bytes(b'R', &[0, 0, 0, 0]), Message::Welcome),
            (bytes(b'Z', b"I"), Message::Ready),
            (bytes(b'S', b"a\0b\0"), Message::Other(b'S')),
            (bytes(b'E', error), Message::Refusal(refusal)),
            (
                b"Ecould not fork\0".to_vec(),
                Message::Refusal(Refusal { code: String::new(), text: "could not fork".into() }),
            ),
        ];
        for (bytes, expected) in rows {
            let all = [&bytes[..], b"more"].concat();
            assert_eq!(message(&all), Ok(Some((expected, bytes.len()))));
            for cut in 0..bytes.len() {
                assert_eq!(message(&bytes[..cut]), Ok(None), "{cut} of {bytes:?}");
            }
        }
    }

    #[test]
    fn other_protocols_are_refused() {
        for bad in [
            &b"HTTP/1.1 400"[..],
            b"SSH-2.0-x",
            b"\0\0\0\0\0",
            b"R\xff\xff\xff\xff",
            b"R\0\0\0\x05x",
        ] {
            assert_eq!(message(bad), Err(NotPostgresql), "{bad:?}");
        }
        assert_eq!(message(&vec![b'E'; LONGEST + 2]), Err(NotPostgresql));
    }

    #[test]
    fn a_pooler_that_cannot_serve_differs_from_one_that_refuses_a_client() {
        let refusal = |text: &str| Refusal { code: POOLER.into(), text: text.into() };
        for text in ["SSL required", "no authentication method is found", "no such user: a"] {
            assert!(refusal(text).is_about_the_client(), "{text}");
        }
        for text in [
            "no more connections allowed (max_client_conn)",
            "server login has been failing, try again later (server_login_retry)",
            "client_login_timeout (server down)",
            "no such database: app",
        ] {
            assert!(!refusal(text).is_about_the_client(), "{text}");
        }
    }

    #[test]
    fn a_refused_login_shows_that_the_server_works() {
        let refusal = |code: &str| Refusal { code: code.into(), text: String::new() };
        for code in ["28000", "28P01", "42501"] {
            assert!(refusal(code).is_about_the_client(), "{code}");
        }
        for code in ["57P03", "53300", "08P01", "3D000", "XX000", ""] {
            assert!(!refusal(code).is_about_the_client(), "{code}");
        }
    }
}
