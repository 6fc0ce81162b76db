//! AMQP 1.0 in bytes: types, frames, messages. Knows no sockets.

pub mod frame;
pub mod message;
pub mod performative;
#[cfg(test)]
mod tests;
pub mod value;

pub use frame::{AmqpFrame, AmqpFrameType, HEADER};
pub use message::{AmqpBody, AmqpMessage, AmqpProperties};
pub use performative::{Attach, BeginFrame, Disposition, FlowFrame, OpenFrame, Performative, Transfer};
pub use value::{AmqpReader, AmqpValue, MalformedAmqp};
