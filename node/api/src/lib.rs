//! Request and response types of the HTTP API, and a typed client. The server (`node/http`) and the CLI share the
//! types, and the OpenAPI document is derived from them.

pub mod alarms;
mod alias;
pub mod archive;
pub mod artifacts;
pub mod audit;
pub mod backtests;
pub mod backups;
pub mod client;
pub mod cluster;
pub mod configurations;
pub mod consumer_groups;
pub mod credentials;
pub mod dead_letters;
pub mod deliveries;
pub mod destinations;
pub mod device_imports;
pub mod devices;
pub mod drills;
pub mod edges;
pub mod enrollments;
pub mod erasures;
pub mod events;
pub mod feeds;
pub mod health;
pub mod history;
pub mod job_spec;
pub mod jobs;
pub mod json_numbers;
pub mod leases;
pub mod membership;
pub mod messages;
pub mod methods;
pub mod node;
pub mod policies;
pub mod problem;
pub mod query;
pub mod rejections;
pub mod restore;
pub mod retention;
pub mod rewrap;
pub mod routes;
pub mod rules;
pub mod series;
pub mod session;
pub mod sql;
pub mod stamps;
pub mod tables;
pub mod telemetry;
pub mod tenants;
pub mod tokens;
pub mod twins;
pub mod unevaluated;

/// Header that selects the tenant for a cluster-wide token.
pub const TENANT_HEADER: &str = "Holdfast-Tenant";
