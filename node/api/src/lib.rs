//! Request and response types of the HTTP API, and a typed client. The server (`node/http`) and the CLI share the
//! types, and the OpenAPI document is derived from them.

pub mod alarms;
mod alias;
pub mod archive;
pub mod archive_columns;
pub mod artifacts;
pub mod audit;
pub mod backtests;
pub mod backups;
pub mod ca;
pub mod charts;
pub mod client;
pub mod cluster;
pub mod configurations;
pub mod consumer_groups;
pub mod credentials;
pub mod dashboards;
pub mod dead_letters;
pub mod decoders;
pub mod deliveries;
pub mod dependencies;
pub mod destinations;
pub mod device_files;
pub mod device_imports;
pub mod device_trace;
pub mod devices;
pub mod drills;
pub mod edge_settings;
pub mod edge_trust;
pub mod edges;
pub mod enrollments;
pub mod erasures;
pub mod events;
pub mod feeds;
pub mod health;
pub mod history;
pub mod in_sync;
pub mod job_spec;
pub mod jobs;
pub mod json_numbers;
pub mod leases;
pub mod membership;
pub mod messages;
pub mod methods;
pub mod models;
pub mod node;
pub mod oidc;
pub mod policies;
pub mod problem;
pub mod query;
pub mod rejections;
pub mod restore;
pub mod retention;
pub mod rewrap;
pub mod routes;
pub mod rules;
pub mod security;
pub mod series;
pub mod session;
pub mod settings;
pub mod slos;
pub mod sql;
pub mod stamps;
pub mod tables;
pub mod telemetry;
pub mod tenants;
pub mod test_runs;
pub mod tokens;
pub mod twins;
pub mod unevaluated;
pub mod usage;

/// Header that selects the tenant for a cluster-wide token.
pub const TENANT_HEADER: &str = "Holdfast-Tenant";
/// Response header, in ASCII: the request was accepted, although it contradicts a device model, or a CSV result
/// has a notice. It may repeat.
pub const WARNING_HEADER: &str = "Holdfast-Warning";
