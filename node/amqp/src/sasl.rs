//! The SASL layer that precedes AMQP. Most clients send no credentials here and present a token later.

use super::wire::performative::{described, fields};
use super::wire::{AmqpReader, AmqpValue, MalformedAmqp};

const MECHANISMS: u64 = 0x40;
const INIT: u64 = 0x41;
const OUTCOME: u64 = 0x44;

/// Mechanisms without credentials: a token follows, or the client certificate is used. Older Azure SDKs use the first.
const DEFERRED_MECHANISMS: [&str; 3] = ["MSSBCBS", "ANONYMOUS", "EXTERNAL"];
const PLAIN: &str = "PLAIN";

#[derive(Debug, PartialEq, Eq)]
pub enum SaslCredentials {
    Deferred,
    /// `[authzid] NUL user NUL password`, and the requested host name.
    Plain(Vec<u8>, Option<String>),
    /// A mechanism that was not offered.
    Unknown,
}

pub fn mechanisms(out: &mut Vec<u8>) {
    let names = DEFERRED_MECHANISMS
        .iter()
        .chain([&PLAIN])
        .map(|name| (*name).to_owned());
    described(MECHANISMS, vec![AmqpValue::SymbolArray(names.collect())]).write(out);
}

pub fn init(body: &[u8]) -> Result<SaslCredentials, MalformedAmqp> {
    let Some((INIT, fields)) = fields(AmqpReader::new(body).value()?) else {
        return Err(MalformedAmqp("expected a sasl-init frame"));
    };
    let mut fields = fields.into_iter();
    let mut next = || fields.next().unwrap_or_default();
    let (mechanism, response, host) = (next(), next(), next());
    let host = host.as_text().map(str::to_owned);
    Ok(match (mechanism.as_text(), response) {
        (Some(PLAIN), AmqpValue::Binary(plain)) => SaslCredentials::Plain(plain, host),
        (Some(name), _) if DEFERRED_MECHANISMS.contains(&name) => SaslCredentials::Deferred,
        _ => SaslCredentials::Unknown,
    })
}

#[derive(Clone, Copy, Debug)]
pub enum SaslOutcome {
    Ok = 0,
    AuthenticationFailed = 1,
    TransientError = 4,
}

pub fn outcome(out: &mut Vec<u8>, outcome: SaslOutcome) {
    described(OUTCOME, vec![AmqpValue::Ubyte(outcome as u8)]).write(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sasl_init_is_parsed() {
        let parse = |mechanism: &str, response: AmqpValue| {
            let mut bytes = Vec::new();
            described(INIT, vec![AmqpValue::symbol(mechanism), response]).write(&mut bytes);
            init(&bytes).expect("valid")
        };
        let plain = b"\0me\0secret".to_vec();
        assert_eq!(
            parse("PLAIN", AmqpValue::Binary(plain.clone())),
            SaslCredentials::Plain(plain, None)
        );
        assert_eq!(parse("MSSBCBS", AmqpValue::Null), SaslCredentials::Deferred);
        assert_eq!(parse("SCRAM-SHA-256", AmqpValue::Null), SaslCredentials::Unknown);
        assert!(init(&[0x40]).is_err());
    }
}
