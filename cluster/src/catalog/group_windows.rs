//! The last evaluated window of each group rule, so that a new leader of the catalog continues after it.

use std::collections::BTreeMap;
use std::io;

use actors::id::TenantId;
use actors::time::Timestamp;

use crate::raft::machine::GroupShared;

pub(super) const ROW: &[u8] = b"group-windows";

/// By tenant and rule: the rule's revision, and the end of the window.
pub type GroupWindows = BTreeMap<(TenantId, String), (u64, Timestamp)>;

pub(crate) fn read(shared: &GroupShared) -> io::Result<GroupWindows> {
    shared.write_back()?;
    super::rows::read(shared, ROW)
}
