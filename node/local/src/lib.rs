//! Cluster management on the operator's machine: cluster directories, node processes and their settings, membership
//! changes, backups and restores.
//!
//! A workflow takes plain values and returns its result; `node-cli` parses the arguments and prints.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // real processes need the real clock

pub mod access;
pub mod add;
pub mod age;
mod archive;
pub mod backup;
pub mod ca;
mod cluster_policy;
pub mod dev_nodes;
pub mod direct;
pub mod directory;
pub mod drain;
pub mod encryption;
pub mod environment;
mod host_credentials;
pub mod http_client;
pub mod install;
pub mod invite;
pub mod invite_production;
pub mod listener_check;
mod location;
mod node_settings;
pub mod process;
pub mod production;
pub mod rebalance;
pub mod rejoin;
pub mod remove;
pub mod repair;
pub mod repair_remote;
pub mod replace;
pub mod rewrap;
pub mod root_key;
pub mod scrub;
pub mod stop;
pub mod stop_check;
pub mod survey;
pub mod systemd;
pub mod testing;
pub mod up;
pub mod upgrade;
pub mod uplink;
pub mod view;
