//! The AMQP 1.0 codec: types, frames and messages. Performs no I/O.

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
