//! AMQP 1.0 in bytes: types, frames, messages. Knows no sockets.

pub mod frame;
pub mod message;
pub mod performative;
#[cfg(test)]
mod tests;
pub mod value;

pub use frame::{Frame, Kind, HEADER};
pub use message::{Body, Message, Properties};
pub use performative::{Attach, Begin, Disposition, Flow, Open, Performative, Transfer};
pub use value::{Malformed, Reader, Value};
