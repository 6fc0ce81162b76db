//! The last evaluated window of each group rule, so that a new leader of the catalog continues after it.

use std::collections::BTreeMap;
use std::io;

use actors::id::TenantId;
use actors::time::Timestamp;

use crate::raft::machine::GroupShared;
use crate::state_kinds::RowKind;

/// By tenant and rule: the rule's revision, and the end of the window.
pub type GroupWindows = BTreeMap<(TenantId, String), (u64, Timestamp)>;

pub(crate) fn read(shared: &GroupShared) -> io::Result<GroupWindows> {
    shared.write_back()?;
    super::rows::read(shared, RowKind::GroupWindows)
}
