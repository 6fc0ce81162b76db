//! The files of device imports and exports: CSV, JSON Lines, and the export format of Azure IoT Hub. The CLI and the
//! HTTP API, which the console uses, both read files with this crate (`docs/internals/adr/0137`).
//!
//! A malformed file fails when it is opened, before anything is imported; an invalid device fails only its own line.
#![allow(clippy::disallowed_types)] // the order of hash maps is never observed

mod azure;
mod cells;
mod checks;
mod column_types;
mod columns;
mod csv_input;
pub mod csv_output;
pub mod csv_selection;
mod json_lines;
mod options;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io::Read as _;

use actors::id::{DeviceId, MODULES_PER_DEVICE_MAX};
use node_api::device_files::DeviceFileColumn;
use node_api::device_imports::DeviceRecord;
pub use node_formats::csv::{CsvSource, CsvTableError};
pub use options::{ColumnDeclaration, DeviceFileOptions};

pub const FILE_BYTES_MAX: u64 = 1 << 30;

pub struct DeviceLine {
    /// From 1.
    pub number: u64,
    /// Empty if the line has none.
    pub id: String,
    pub record: Result<DeviceRecord, String>,
}

pub struct DeviceFile {
    /// The number of devices and modules in the entire file, including invalid ones.
    pub count: u64,
    /// What was guessed, converted or left out.
    pub warnings: Vec<String>,
    /// The types of the tags and desired properties of a CSV file.
    pub columns: Vec<DeviceFileColumn>,
    pub lines: Box<dyn Iterator<Item = Result<DeviceLine, CsvTableError>>>,
}

/// Reads the file as JSON Lines if its first or second line starts with `{`, otherwise as CSV.
pub fn open(source: CsvSource, options: &DeviceFileOptions) -> Result<DeviceFile, CsvTableError> {
    if source.size()? > FILE_BYTES_MAX {
        return Err(CsvTableError::new("is larger than 1 GiB; split it"));
    }
    let mut head = Vec::new();
    source.open()?.take(4096).read_to_end(&mut head)?;
    let second_line = head.split(|byte| *byte == b'\n').nth(1).unwrap_or_default();
    let file = match head.iter().find(|byte| byte.is_ascii_graphic()) {
        Some(b'{') => json_lines::open(&source, options)?,
        Some(b'[') => return Err(CsvTableError::new("is a JSON array; write one object per line")),
        _ if second_line.starts_with(b"{\"id\"") => json_lines::open(&source, options)?,
        _ => csv_input::open(source, options)?,
    };
    if file.count == 0 {
        return Err(CsvTableError::new("contains no devices"));
    }
    let mut seen = SeenIds::default();
    let lines = file.lines.map(move |line| {
        let mut line = line?;
        let checked = seen.add(&line);
        line.record = line.record.and_then(|record| checked.map(|()| record));
        Ok(line)
    });
    Ok(DeviceFile {
        lines: Box::new(lines.skip(options.skipped_lines)),
        ..file
    })
}

/// Batches run concurrently, so the outcome of two lines for one device would be undefined, and so would be the limit
/// of modules.
#[derive(Default)]
struct SeenIds {
    first_lines: HashMap<DeviceId, u64>,
    module_counts: HashMap<String, usize>,
}

impl SeenIds {
    fn add(&mut self, line: &DeviceLine) -> Result<(), String> {
        let id = DeviceId::parse_with_module(&line.id).map_err(|error| format!("id: {error}"))?;
        let first = *self.first_lines.entry(id.clone()).or_insert(line.number);
        if first != line.number {
            return Err(format!("line {first} has the same id"));
        }
        if !id.is_device() {
            let count = self.module_counts.entry(id.owner().to_owned()).or_default();
            *count += 1;
            if *count > MODULES_PER_DEVICE_MAX {
                return Err(format!("a device has at most {MODULES_PER_DEVICE_MAX} modules"));
            }
        }
        Ok(())
    }
}
