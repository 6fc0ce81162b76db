//! Checks packets before the codec decodes them, where the codec is more lenient or stricter than the protocol.

/// The will flag of CONNECT.
const WILL: u8 = 0x04;

/// Whether the remaining length uses more bytes than necessary. MQTT 5 forbids this; 3.1.1 does not, and some of its
/// clients pad.
pub fn is_padded(packet: &[u8], header: usize) -> bool {
    header > 2 && packet.get(header - 1) == Some(&0)
}

/// Whether a client's first bytes are a CONNECT with more packets behind it, or may be so because they are incomplete.
pub fn may_follow_connect(bytes: &[u8]) -> bool {
    const CONNECT: u8 = 0x10;
    let body = bytes.strip_prefix(&[CONNECT]).and_then(number);
    body.is_some_and(|(length, rest)| rest.len() != length)
}

/// Whether a CONNECT of either version sets will QoS or will retain without a will.
pub fn has_will_flags_without_will(flags: u8) -> bool {
    const WILL_OPTIONS: u8 = 0x38;
    flags & WILL == 0 && flags & WILL_OPTIONS != 0
}

/// Whether a complete MQTT 5 packet is a PUBLISH with topic alias 0, which has its own reason code. Returns `false` for
/// other malformed packets.
pub fn has_alias_zero(packet: &[u8], header: usize) -> bool {
    const ALIAS: u8 = 0x23;
    let value = properties(packet, header).and_then(|found| find(found, ALIAS));
    value.is_some_and(|value| value.starts_with(&[0, 0]))
}

/// If a complete MQTT 5 PUBLISH has a message expiry interval of 0, returns the offset of the interval's last byte. The
/// codec treats 0 as malformed, and a client that is disconnected for it would resend it forever.
pub fn expiry_zero(packet: &[u8], header: usize) -> Option<usize> {
    zero_in(packet, after_topic(packet, header)?)
}

/// Like [`expiry_zero`], for the will of a complete MQTT 5 CONNECT.
pub fn will_expiry_zero(packet: &[u8], header: usize) -> Option<usize> {
    // "MQTT", level, flags, keep alive.
    let (flags, rest) = (*packet.get(header + 7)?, packet.get(header + 10..)?);
    if flags & WILL == 0 {
        return None;
    }
    let (length, rest) = number(rest)?;
    let (_client_id, rest) = text(rest.get(length..)?)?;
    zero_in(packet, number(rest)?)
}

/// The offset of the last byte of a zero expiry interval. `rest` is the suffix of `packet` that starts with the
/// properties.
fn zero_in(packet: &[u8], (length, rest): (usize, &[u8])) -> Option<usize> {
    const EXPIRY: u8 = 0x02;
    let value = find(rest.get(..length)?, EXPIRY)?;
    // `rest` is a suffix of `packet`, and `value` is a suffix of the properties.
    let end = packet.len() - rest.len() + length;
    value.starts_with(&[0; 4]).then_some(end - value.len() + 3)
}

/// The properties of a PUBLISH.
fn properties(packet: &[u8], header: usize) -> Option<&[u8]> {
    let (length, rest) = after_topic(packet, header)?;
    rest.get(..length)
}

/// The length of a PUBLISH's properties, and the bytes from their start.
fn after_topic(packet: &[u8], header: usize) -> Option<(usize, &[u8])> {
    let first = *packet.first()?;
    if first & 0xf0 != 0x30 {
        return None;
    }
    let (_, rest) = text(packet.get(header..)?)?;
    let rest = if first & 0x06 == 0 { rest } else { rest.get(2..)? };
    number(rest)
}

/// The bytes from the value of the first property of a kind. Also returns `None` if an earlier property is invalid in a
/// PUBLISH or will.
fn find(mut rest: &[u8], target: u8) -> Option<&[u8]> {
    while let Some((&kind, value)) = rest.split_first() {
        if kind == target {
            return Some(value);
        }
        rest = match kind {
            0x01 => value.get(1..)?,
            0x02 | 0x18 => value.get(4..)?,
            0x23 => value.get(2..)?,
            0x03 | 0x08 | 0x09 => text(value)?.1,
            0x0b => number(value)?.1,
            0x26 => text(text(value)?.1)?.1,
            _ => return None,
        };
    }
    None
}

/// Splits off a length-prefixed field.
fn text(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = u16::from_be_bytes([*bytes.first()?, *bytes.get(1)?]);
    bytes[2..].split_at_checked(usize::from(length))
}

/// Splits off a variable byte integer.
pub(super) fn number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut number = 0;
    for (at, byte) in bytes.iter().take(4).enumerate() {
        number |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Some((number, &bytes[at + 1..]));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_behind_a_connect_are_found() {
        assert!(may_follow_connect(b"\x10\x02ab\xe0\x00") && may_follow_connect(b"\x10\xff\x7fab"));
        assert!(!may_follow_connect(b"\x10\x02ab") && !may_follow_connect(b"\x16\x03\x01") && !may_follow_connect(b""));
    }

    #[test]
    fn alias_zero_is_found_among_other_properties() {
        let check = |packet: &[u8], expected| assert_eq!(has_alias_zero(packet, 2), expected, "{packet:x?}");
        check(b"\x30\x07\0\x01a\x03\x23\0\0", true);
        check(b"\x32\x09\0\x01a\0\x01\x03\x23\0\0", true);
        check(b"\x30\x0e\0\x01a\x0a\x26\0\x01k\0\x01v\x23\0\0", true);
        check(b"\x30\x07\0\x01a\x03\x23\0\x01", false);
        check(b"\x30\x04\0\x01a\0", false);
        check(b"\x30\x05\0\x01a\x03\x23", false);
        check(b"\xe0\x07\0\x01a\x03\x23\0\0", false);
    }

    #[test]
    fn zero_expiry_is_located() {
        let check = |packet: &[u8], expected| assert_eq!(expiry_zero(packet, 2), expected, "{packet:x?}");
        check(b"\x30\x0a\0\x01a\x05\x02\0\0\0\0x", Some(10));
        check(b"\x32\x0e\0\x01a\0\x01\x07\x01\0\x02\0\0\0\0x", Some(14));
        check(b"\x30\x0a\0\x01a\x05\x02\0\0\0\x01x", None);
        check(b"\x30\x08\0\x01a\x03\x02\0\0", None);
        check(b"\x30\x05\0\x01a\0x", None);
    }

    #[test]
    fn zero_will_expiry_is_located() {
        let check = |packet: &[u8], expected| assert_eq!(will_expiry_zero(packet, 2), expected, "{packet:x?}");
        check(
            b"\x10\x1e\0\x04MQTT\x05\x06\0\x3c\x05\x11\0\0\0\0\0\x01a\x05\x02\0\0\0\0\0\x01t\0\0",
            Some(26),
        );
        check(
            b"\x10\x1e\0\x04MQTT\x05\x06\0\x3c\0\0\x01a\x0a\x18\0\0\0\0\x02\0\0\0\0\0\x01t\0\0",
            Some(26),
        );
        check(
            b"\x10\x1a\0\x04MQTT\x05\x06\0\x3c\0\0\x01a\x05\x02\0\0\0\x09\0\x01t\0\0",
            None,
        );
        check(b"\x10\x1a\0\x04MQTT\x05\x02\0\x3c\0\0\x01a", None);
        check(b"\x10\x05\0\x04MQT", None);
    }

    #[test]
    fn padded_lengths_and_invalid_will_flags_are_detected() {
        for (packet, header, padded) in [
            (&b"\xc0\0"[..], 2, false),
            (b"\xc0\x80\0", 3, true),
            (b"\x30\x80\x01", 3, false),
            (b"\x30\xff\x80\0", 4, true),
        ] {
            assert_eq!(is_padded(packet, header), padded, "{packet:x?}");
        }
        for (flags, contradict) in [(0x02, false), (0x0e, false), (0x0a, true), (0x22, true), (0x26, false)] {
            assert_eq!(has_will_flags_without_will(flags), contradict, "{flags:#x}");
        }
    }
}
