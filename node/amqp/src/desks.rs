//! The two nodes that answer questions: `$cbs` takes tokens, `$management` says what event hubs there are.

use actors::time::Timestamp;
use cluster::audit::{Kind, CLUSTER};
use node_base::access::operation::Operation;
use node_base::audit::Told;
use node_base::clock::now;
use node_base::identity::sas;
use node_base::readers::{Door, Reader, Refused};

use super::access::{self, Grant};
use super::client::{status, Client, Desk, Note};
use super::events::hub::{self, Question};
use super::wire::performative::Error;
use super::wire::{Body, Message, Value};

const PUT_TOKEN: &str = "put-token";
/// Wrong tokens of one connection.
const REFUSALS_MAX: u32 = 10;

/// A put-token request, and the scope of its token.
pub struct TokenRequest {
    channel: u16,
    question: Message,
    path: String,
    expires: Option<Timestamp>,
}

impl Client {
    pub fn asked(&mut self, channel: u16, desk: Desk, question: Message) {
        match desk {
            Desk::Cbs => self.take_token(channel, question),
            Desk::Management => self.manage(channel, question),
        }
    }

    fn take_token(&mut self, channel: u16, question: Message) {
        let asked = |name: &str| question.asked(name).and_then(Value::told).unwrap_or_default();
        let reply_to = question.properties.reply_to.clone();
        let told = match &question.body {
            Body::Value(value) => value.told().unwrap_or_default(),
            Body::Data(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        };
        if asked("operation") != PUT_TOKEN {
            let why = "the operation is put-token";
            return self.answer(
                channel,
                (Desk::Cbs, reply_to.as_deref()),
                status(&question, 400, why, Value::Null),
            );
        }
        let signature = sas::parse(&told);
        if let Some((host, device)) = signature.as_ref().and_then(sas::Token::device) {
            let host = host.map_or_else(|| self.hostname.clone(), str::to_owned);
            let device = device.as_str().to_owned();
            return self.sign_device_in(device, host, told, (channel, question));
        }
        let door = self.shared.door.clone();
        let verdict = let_in(&door, &told, signature.as_ref());
        let request = TokenRequest {
            channel,
            question,
            path: signature
                .as_ref()
                .map(|token| below(&token.resource))
                .unwrap_or_default(),
            expires: signature.as_ref().map(|token| token.expires_at),
        };
        // A valid token takes effect before the next frame. Others are checked again, a bounded number at a time.
        if !matches!(verdict, Err(Refused::Denied(_))) {
            return self.answer_token(request, verdict);
        }
        if self.token_checks >= REFUSALS_MAX {
            // Without that check, a new token cannot be distinguished from an invalid one.
            return self.answer_token(request, Err(Refused::Unavailable));
        }
        self.token_checks += 1;
        self.notes.push(Box::pin(async move {
            let verdict = door.authenticate(|door| let_in(door, &told, signature.as_ref())).await;
            Note::TokenChecked(Box::new((request, verdict)))
        }));
    }

    pub fn answer_token(&mut self, request: TokenRequest, verdict: Result<Reader, Refused>) {
        let TokenRequest {
            channel,
            question,
            path,
            expires,
        } = request;
        let (code, why) = match verdict.and_then(|signed| self.grant(Grant { signed, path, expires })) {
            Ok(()) => (200, "OK".to_owned()),
            Err(Refused::Denied(why)) => {
                self.note_refusal();
                (401, why)
            }
            // SDKs report every error status of `$cbs` as an authentication failure, and reconnect after a close.
            Err(retryable) => return self.close(access::error(&retryable)),
        };
        let answer = status(&question, code, &why, Value::Null);
        self.answer(channel, (Desk::Cbs, question.properties.reply_to.as_deref()), answer);
    }

    /// For the audit log; too many of them end the connection.
    pub fn note_refusal(&mut self) {
        let by = self.by("AMQP sign-in");
        self.shared
            .desk
            .note((CLUSTER, Kind::Refused), by, Told::default(), now());
        self.refusals += 1;
        if self.refusals >= REFUSALS_MAX {
            self.close(Error::new("amqp:unauthorized-access", "too many wrong tokens"));
        }
    }

    fn manage(&mut self, channel: u16, question: Message) {
        let asked = |name: &str| question.asked(name).and_then(Value::told).unwrap_or_default();
        let reply_to = question.properties.reply_to.clone();
        let name = asked("name");
        // Some show a token for this desk alone.
        let tenant = match self.authorize(&format!("{name}/$management"), Operation::ReadFeed) {
            Ok(signed) => signed.tenant,
            Err(error) if error.condition == access::SERVER_BUSY => return self.close(error),
            Err(error) => {
                let answer = status(&question, 401, &error.description, Value::Null);
                return self.answer(channel, (Desk::Management, reply_to.as_deref()), answer);
            }
        };
        let ask = Question {
            operation: asked("operation"),
            kind: asked("type"),
            partition: question.asked("partition").and_then(Value::told),
            name,
        };
        let backend = self.shared.backend.clone();
        self.notes.push(Box::pin(async move {
            let (code, told) = hub::answer(&*backend, tenant, ask).await;
            let (why, body) = match told {
                Ok(body) => ("OK".to_owned(), body),
                Err(why) => (why, Value::Null),
            };
            Note::Answer {
                channel,
                desk: Desk::Management,
                reply_to,
                message: Box::new(status(&question, code, &why, body)),
            }
        }));
    }
}

fn let_in(door: &Door, token: &str, signature: Option<&sas::Token>) -> Result<Reader, Refused> {
    match signature {
        Some(signature) => door.let_in_signed(signature),
        None if door.is_token(token) => door.let_in("", token),
        None => {
            let why = "that is neither a shared access signature nor a token of this cluster";
            Err(Refused::Denied(why.to_owned()))
        }
    }
}

/// The address that a signature is for, without its host.
fn below(resource: &str) -> String {
    let rest = resource.split_once("://").map_or(resource, |(_, rest)| rest);
    let path = rest.split_once('/').map_or("", |(_, path)| path);
    path.trim_matches('/').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_for_what_lies_below_its_resource() {
        for (resource, path) in [
            ("sb://hub.test/Telemetry/", "telemetry"),
            (
                "amqps://hub.test/telemetry/ConsumerGroups/g",
                "telemetry/consumergroups/g",
            ),
            ("hub.test", ""),
            ("https://hub.test", ""),
        ] {
            assert_eq!(below(resource), path, "{resource}");
        }
    }
}
