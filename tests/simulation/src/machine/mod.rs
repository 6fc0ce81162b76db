//! The simulated hardware and operating system: time, entropy, network, disks and processes.

pub mod disk;
pub mod env;
pub mod log_files;
pub mod network;
pub mod process;
pub mod system_calls;
pub mod time;
