//! Messages that programs send to devices.

use std::time::Duration;

use actors::audit::By;
use actors::device::{Answer, Command, Message as ToDevice};
use actors::id::DeviceKey;
use actors::ports::CallError;
use node_base::access::operation::Operation;
use node_base::clock::now;

use super::address::{self, Address, Part};
use super::client::{At, Client, Note};
use super::wire::performative::Error;
use super::wire::{Message, Value};

const DEADLINE: Duration = Duration::from_secs(30);

impl Client {
    /// Who asks, for the audit log.
    pub fn by(&self, what: &str) -> By {
        By {
            who: self
                .grants
                .last()
                .map_or_else(|| "nobody".to_owned(), |grant| grant.signed.who()),
            from: self.way.peer.ip().to_canonical().to_string(),
            node: self.shared.backend.node(),
            what: what.to_owned(),
            ..By::default()
        }
    }

    pub fn send_to_device(&mut self, (at, address): (At, &str), (id, settled): (u32, bool), message: Message) {
        let prepared = self.authorize(address, Operation::SendMessage).and_then(|reader| {
            let (device, command) = prepare(message)?;
            let device = DeviceKey::new(reader.tenant, super::client::device_id(&device)?);
            Ok((reader.who(), device, command))
        });
        let (who, device, command) = match prepared {
            Ok(prepared) => prepared,
            Err(error) => return self.done(at, (id, settled), Err(error)),
        };
        let command = Command::Audited {
            by: Box::new(By {
                who,
                ..self.by("AMQP /messages/devicebound")
            }),
            command: Box::new(command),
        };
        let backend = self.shared.backend.clone();
        self.notes.push(Box::pin(async move {
            let result = match backend.call(&device, command, DEADLINE).await {
                Ok(reply) => match reply.answer {
                    Answer::Refused(refusal) => Err(refused(&refusal)),
                    _ => Ok(()),
                },
                Err(CallError::Refused(refusal)) => Err(refused(&refusal)),
                Err(_) => Err(Error::new(
                    "com.microsoft:timeout",
                    "it is not certain whether the message was queued; send it again with its message id",
                )),
            };
            Note::Done {
                at,
                id,
                settled,
                result,
            }
        }));
    }
}

/// In the words that Azure's SDKs turn into errors of their own.
fn refused(refusal: &actors::device::Refusal) -> Error {
    use actors::device::Refusal;
    let condition = match refusal {
        Refusal::NotRegistered => "amqp:not-found",
        Refusal::MessageQueueFull { .. } => "amqp:resource-limit-exceeded",
        _ => "amqp:not-allowed",
    };
    Error::new(condition, refusal.to_string())
}

/// The device that is meant, and what its queue gets.
fn prepare(message: Message) -> Result<(String, Command), Error> {
    let properties = message.properties;
    let to = properties.to.as_deref().unwrap_or_default();
    let Ok(Address::Device(device, Part::Messages)) = address::parse(to) else {
        let why = format!("a message is for /devices/ID/messages/devicebound, not {to:?}");
        return Err(Error::new("amqp:not-found", why));
    };
    let ttl_secs = match properties.expires_at {
        None | Some(0) => None,
        Some(at) => {
            let left = u64::try_from(at).unwrap_or(0).saturating_sub(now().0);
            if left == 0 {
                return Err(Error::new("amqp:not-allowed", "the message has expired already"));
            }
            Some(u32::try_from(left.div_ceil(1000)).unwrap_or(u32::MAX))
        }
    };
    let id = properties.message_id.told().filter(|id| !id.is_empty());
    let system = [
        ("$.cid", properties.correlation_id.told()),
        ("$.uid", properties.user_id.told()),
        ("$.ce", properties.content_encoding),
    ];
    let system = system
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let own = message.application.into_iter();
    let own = own.filter_map(|(name, value): (Value, Value)| Some((name.told()?, value.told().unwrap_or_default())));
    let body = message.body.into_bytes();
    let body = body.map_err(|error| Error::new("amqp:decode-error", error.to_string()))?;
    let message = ToDevice {
        id: id.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>())),
        content_type: properties.content_type,
        properties: system.chain(own).collect(),
        body,
    };
    let message = Box::new(message);
    Ok((device, Command::EnqueueMessage { message, ttl_secs }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Body, Properties};

    fn message(to: &str) -> Message {
        Message {
            properties: Properties {
                to: Some(to.into()),
                message_id: Value::text("m-1"),
                correlation_id: Value::Ulong(7),
                ..Properties::default()
            },
            application: vec![(Value::text("iothub-ack"), Value::text("full"))],
            body: Body::Data(b"on".to_vec()),
            ..Message::default()
        }
    }

    #[test]
    fn a_message_goes_to_the_device_that_it_names() {
        let (device, command) = prepare(message("/devices/Lamp/messages/deviceBound")).expect("lawful");
        let Command::EnqueueMessage { message, ttl_secs } = command else {
            panic!("{command:?}");
        };
        assert_eq!((device.as_str(), message.id.as_str(), ttl_secs), ("Lamp", "m-1", None));
        let expected = [("$.cid", "7"), ("iothub-ack", "full")];
        assert_eq!(
            message.properties,
            expected.map(|(name, value)| (name.into(), value.into()))
        );
        assert!(prepare(message_to_nobody()).is_err());
    }

    fn message_to_nobody() -> Message {
        message("/messages/devicebound")
    }
}
