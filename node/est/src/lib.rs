//! Device certificates: a CA per tenant, and enrollment over EST (RFC 7030). `node/http` serves the endpoints. The
//! design is in `docs/internals/adr/0101`.

pub mod ca;
mod certificate;
pub mod enrollment;
pub mod expiry;
pub mod recovery;
pub mod trust_store;
pub mod wire;
