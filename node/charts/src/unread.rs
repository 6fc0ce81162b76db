//! Describes the payloads and arrays that have no value for a chart.

use std::collections::BTreeSet;
use std::ops::Range;

use node_api::charts::{ChartOmission, ChartOmissionKind};

use crate::fields::path_text;
use crate::scan::StoredPath;
use crate::{counted, omission};

pub const ARRAYS_MAX: usize = 16;

/// Where a source searches for them.
pub struct UnreadSearch<'a> {
    /// The selected devices, those with the most messages without a value first.
    pub devices: Vec<&'a str>,
    /// Whether any of their messages may have no value.
    pub has_gaps: bool,
    pub times: Range<i64>,
    /// The paths that are drawn.
    pub paths: &'a [StoredPath],
    /// Whether the query would draw a number at the path.
    pub is_wanted: &'a dyn Fn(&[String]) -> bool,
}

#[derive(Clone, Default)]
pub struct UnreadMessages {
    pub count: u64,
    /// One of their devices.
    pub device: String,
}

#[derive(Clone, Default)]
pub struct UnreadValues {
    /// Neither JSON nor decoded.
    pub undecodable: UnreadMessages,
    /// The whole payload is an array.
    pub lists: UnreadMessages,
    pub arrays: BTreeSet<StoredPath>,
    /// Whether only some of the messages were searched.
    pub is_partial: bool,
}

impl UnreadMessages {
    pub fn add(&mut self, device: &str) {
        self.count += 1;
        device.clone_into(&mut self.device);
    }
}

impl UnreadValues {
    pub fn omissions(&self) -> Vec<ChartOmission> {
        let describe = |messages: &UnreadMessages, reason: &str| {
            let bound = if self.is_partial { "at least " } else { "" };
            let (count, device) = (counted(messages.count, "message"), &messages.device);
            (messages.count > 0).then(|| format!("Omitted as {reason}: {bound}{count}, such as from {device}."))
        };
        let arrays = Vec::from_iter(self.arrays.iter().map(|path| path_text(path)));
        let arrays = arrays.first().map(|first| {
            format!(
                "Omitted as arrays: {}. An item is a field such as {first}[0].",
                arrays.join(", ")
            )
        });
        [
            (
                ChartOmissionKind::Undecodable,
                describe(&self.undecodable, "neither JSON nor decoded"),
            ),
            (
                ChartOmissionKind::Arrays,
                describe(&self.lists, "arrays instead of objects"),
            ),
            (ChartOmissionKind::Arrays, arrays),
        ]
        .into_iter()
        .filter_map(|(kind, message)| Some(omission(kind, None, message?)))
        .collect()
    }
}
