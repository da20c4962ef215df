//! Reads the messages of a router, with the checks of RFC 4271 §6 that need no state.

use crate::types::Family;

use super::{
    CAPABILITIES, EXTENDED, GRACEFUL_RESTART, HEADER, KEEPALIVE, LONG_AS, LONGEST, MARKER,
    MULTIPROTOCOL, Message, NOTIFICATION, Notification, OPEN, Open, REFRESH, UNICAST, UPDATE,
    VERSION, afi,
};

/// Takes the first message from `stream`; `None` while it is incomplete, which it never is with
/// [`LONGEST`] bytes.
///
/// # Errors
/// The notification that must end the session.
pub fn parse(stream: &mut &[u8]) -> Result<Option<Message>, Notification> {
    let Some(&[ref marker @ .., high, low, kind]) = stream.first_chunk::<HEADER>() else {
        return Ok(None);
    };
    if *marker != MARKER {
        return Err(Notification::NOT_SYNCHRONIZED);
    }
    let length = usize::from(u16::from_be_bytes([high, low]));
    let allowed = match kind {
        OPEN => HEADER + 10..=LONGEST,
        UPDATE | REFRESH => HEADER + 4..=LONGEST,
        NOTIFICATION => HEADER + 2..=LONGEST,
        KEEPALIVE => HEADER..=HEADER,
        _ => return Err(Notification::BAD_TYPE.with(&[kind])),
    };
    if !allowed.contains(&length) {
        return Err(Notification::BAD_LENGTH.with(&[high, low]));
    }
    let Some(message) = stream.split_off(..length) else { return Ok(None) };
    let body = &message[HEADER..];
    Ok(Some(match kind {
        OPEN => Message::Open(open(body)?),
        UPDATE => check_update(body).map(|()| Message::Update)?,
        NOTIFICATION => Message::Notification(Notification {
            code: (body[0], body[1]),
            data: body[2..].to_vec(),
        }),
        REFRESH => Message::Refresh,
        _ => Message::Keepalive,
    }))
}

fn number(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |all, byte| all << 8 | u32::from(*byte))
}

/// Takes a field that begins with its length in `width` bytes.
fn field<'a>(bytes: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
    let length = number(bytes.split_off(..width)?);
    bytes.split_off(..usize::try_from(length).ok()?)
}

fn open(body: &[u8]) -> Result<Open, Notification> {
    const MALFORMED: Notification = Notification::MALFORMED_OPEN;
    let (fixed, rest) = body.split_first_chunk::<9>().ok_or(MALFORMED)?;
    let mut open = Open {
        asn: number(&fixed[1..3]),
        hold_time: u16::from_be_bytes([fixed[3], fixed[4]]),
        id: number(&fixed[5..]),
        families: Vec::new(),
        has_long_as: false,
        restart_time: None,
    };
    if fixed[0] != VERSION {
        return Err(Notification::BAD_VERSION.with(&[0, VERSION]));
    }
    if open.id == 0 {
        return Err(Notification::BAD_ID);
    }
    // RFC 9072 gives the lengths two bytes.
    let (mut rest, width) =
        if let [1..=255, 255, long @ ..] = rest { (long, 2) } else { (rest, 1) };
    let mut parameters = field(&mut rest, width).filter(|_| rest.is_empty()).ok_or(MALFORMED)?;
    let mut protocols = Vec::new();
    while let Some(&kind) = parameters.split_off_first() {
        let mut capabilities = field(&mut parameters, width).ok_or(MALFORMED)?;
        if kind != CAPABILITIES {
            return Err(Notification::BAD_PARAMETER);
        }
        while let Some(&code) = capabilities.split_off_first() {
            match (code, field(&mut capabilities, 1).ok_or(MALFORMED)?) {
                (MULTIPROTOCOL, &[high, low, _, safi]) => protocols.push([high, low, safi]),
                (LONG_AS, asn @ [_, _, _, _]) => (open.asn, open.has_long_as) = (number(asn), true),
                (GRACEFUL_RESTART, &[high, low, ..]) => {
                    open.restart_time = Some(u16::from_be_bytes([high & 0x0f, low]));
                }
                (MULTIPROTOCOL | LONG_AS | GRACEFUL_RESTART, _) => return Err(MALFORMED),
                _ => {}
            }
        }
    }
    let has = |family: &Family| {
        protocols.contains(&[0, afi(*family), UNICAST])
            || protocols.is_empty() && *family == Family::V4
    };
    open.families = [Family::V4, Family::V6].into_iter().filter(has).collect();
    Ok(open)
}

/// Checks only the structure. A wrong value in an attribute must not end the session (RFC 7606).
fn check_update(mut body: &[u8]) -> Result<(), Notification> {
    let withdrawn = field(&mut body, 2).ok_or(Notification::BAD_ATTRIBUTES)?;
    let mut attributes = field(&mut body, 2).ok_or(Notification::BAD_ATTRIBUTES)?;
    while let Some(flags) = attributes.split_off_first() {
        let width = if flags & EXTENDED == 0 { 1 } else { 2 };
        let value = attributes.split_off_first().and_then(|_| field(&mut attributes, width));
        value.ok_or(Notification::BAD_ATTRIBUTES)?;
    }
    for mut prefixes in [withdrawn, body] {
        while let Some(&bits) = prefixes.split_off_first() {
            let prefix = prefixes.split_off(..usize::from(bits.div_ceil(8)));
            prefix.filter(|_| bits <= 32).ok_or(Notification::BAD_NETWORK)?;
        }
    }
    Ok(())
}
