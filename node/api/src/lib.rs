//! Request and response types of the HTTP API, and a typed client. The server (`node/http`) and the CLI share the
//! types, and the OpenAPI document is derived from them.

pub mod audit;
pub mod consumer_groups;
pub mod dead_letters;
pub mod enrollments;
pub mod feeds;
pub mod policies;
pub mod routes;
pub mod session;
pub mod tenants;
pub mod tokens;
pub mod unevaluated;
