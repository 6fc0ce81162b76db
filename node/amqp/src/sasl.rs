//! The layer before AMQP in which some clients say who they are. Most say nothing there, and show a token later.

use super::wire::performative::{described, fields};
use super::wire::{Malformed, Reader, Value};

const MECHANISMS: u64 = 0x40;
const INIT: u64 = 0x41;
const OUTCOME: u64 = 0x44;

/// Nothing is said here: a token follows, or the client's certificate counts. The first is what Azure's older
/// SDKs call that.
const SILENT: [&str; 3] = ["MSSBCBS", "ANONYMOUS", "EXTERNAL"];
const PLAIN: &str = "PLAIN";

#[derive(Debug, PartialEq, Eq)]
pub enum Said {
    Nothing,
    /// `[who else] NUL user NUL password`, and the host that is meant.
    Plain(Vec<u8>, Option<String>),
    /// A mechanism that was not offered.
    Unknown,
}

pub fn mechanisms(out: &mut Vec<u8>) {
    let names = SILENT.iter().chain([&PLAIN]).map(|name| (*name).to_owned());
    described(MECHANISMS, vec![Value::SymbolArray(names.collect())]).write(out);
}

/// # Errors
/// The client says something else.
pub fn init(body: &[u8]) -> Result<Said, Malformed> {
    let Some((INIT, fields)) = fields(Reader::new(body).value()?) else {
        return Err(Malformed("a client that does not say who it is"));
    };
    let mut fields = fields.into_iter();
    let mut next = || fields.next().unwrap_or_default();
    let (mechanism, response, host) = (next(), next(), next());
    let host = host.as_text().map(str::to_owned);
    Ok(match (mechanism.as_text(), response) {
        (Some(PLAIN), Value::Binary(plain)) => Said::Plain(plain, host),
        (Some(name), _) if SILENT.contains(&name) => Said::Nothing,
        _ => Said::Unknown,
    })
}

#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    Ok = 0,
    AuthenticationFailed = 1,
    TransientError = 4,
}

pub fn outcome(out: &mut Vec<u8>, outcome: Outcome) {
    described(OUTCOME, vec![Value::Ubyte(outcome as u8)]).write(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_say_who_they_are_or_wait_with_it() {
        let said = |mechanism: &str, response: Value| {
            let mut bytes = Vec::new();
            described(INIT, vec![Value::symbol(mechanism), response]).write(&mut bytes);
            init(&bytes).expect("lawful")
        };
        let plain = b"\0me\0secret".to_vec();
        assert_eq!(said("PLAIN", Value::Binary(plain.clone())), Said::Plain(plain, None));
        assert_eq!(said("MSSBCBS", Value::Null), Said::Nothing);
        assert_eq!(said("SCRAM-SHA-256", Value::Null), Said::Unknown);
        assert!(init(&[0x40]).is_err());
    }
}
