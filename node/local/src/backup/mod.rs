//! The workflows of `holdfast backup`. `node-backup` implements the format and the writer that runs in a node.

pub mod create;
pub mod device_writer;
pub mod devices;
pub mod drill;
mod generation;
pub mod keys;
mod lineage;
mod ownership;
pub mod point_in_time;
mod remote;
pub mod restore;
mod restore_target;
mod scratch;
mod selection;
mod size_limit;
pub mod source;
pub mod store;
mod this_node;
mod uploads;
pub mod verify;

pub fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
