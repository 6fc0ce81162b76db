//! The keys of one tenant across all kinds of rows, for copying the tenant and dividing it between shards.

use super::*;

/// Kinds whose keys continue with `tenant | device id`, and then end or have a zero byte.
const DEVICE_KINDS: [u8; 12] = [
    DEVICE,
    super::EDGE_STATE,
    TWIN,
    TELEMETRY,
    QUEUE,
    MESSAGE,
    FEEDBACK,
    JOB_STATE,
    RULES,
    REJECTIONS,
    ALARM,
    CLEARED_ALARM,
];
/// The other kinds whose keys continue with the tenant, except the replication log.
const TENANT_KINDS: [u8; 7] = [
    AUDIT,
    AUDIT_HEAD,
    JOB_EXECUTION,
    QUEUED_EXECUTION,
    FEED_HEAD,
    FEED_RECORDS,
    FEED_SUMMARY,
];

impl KeySpace {
    /// The rows of a tenant, except group-level records and [`Self::indexes`].
    pub fn tenant_ranges(self, tenant: TenantId) -> impl Iterator<Item = KeyRange> {
        let kinds = DEVICE_KINDS.into_iter().chain(TENANT_KINDS);
        kinds.map(move |kind| prefixed(self.of_tenant(kind, tenant)))
    }

    /// The indexes in which the rows of all tenants are mixed, in key order.
    pub fn indexes(self) -> [KeyRange; 2] {
        [self.gateways(), self.due_all()]
    }

    /// The devices of one tenant that are connected to this boot of a gateway.
    pub fn gateway_tenant(self, gateway: GatewayId, tenant: TenantId) -> KeyRange {
        prefixed([&self.of_gateway(gateway)[..], &tenant.0.to_be_bytes()].concat())
    }

    pub fn edge_states(self, tenant: TenantId) -> KeyRange {
        prefixed(self.of_tenant(super::EDGE_STATE, tenant))
    }

    pub fn replication_record(self, tenant: TenantId, offset: u64) -> Vec<u8> {
        [&self.of_tenant(REPLICATION_LOG, tenant)[..], &offset.to_be_bytes()].concat()
    }

    /// The records that start in `from..to`.
    pub fn replication_records(self, tenant: TenantId, from: u64, to: u64) -> KeyRange {
        KeyRange {
            from: self.replication_record(tenant, from),
            to: self.replication_record(tenant, to),
        }
    }

    pub(super) fn of_tenant(self, kind: u8, tenant: TenantId) -> Vec<u8> {
        let mut key = self.prefix(kind);
        key.extend_from_slice(&tenant.0.to_be_bytes());
        key
    }
}

/// The device that a row belongs to. `None` for feeds, audit chains and group-level records.
pub fn device_of(key: &[u8]) -> Option<DeviceKey> {
    match *key.get(PREFIX_LEN - 1)? {
        DUE => Some(parse_due(key)?.device),
        GATEWAY => Some(parse_gateway(key)?.1),
        JOB_EXECUTION => parse_job_execution(key),
        QUEUED_EXECUTION => Some(parse_queued_execution(key)?.1),
        kind if DEVICE_KINDS.contains(&kind) => {
            let rest = after_kind(key, kind)?;
            let id = rest.get(4..)?.split(|byte| *byte == 0).next()?;
            take_device(&rest[..4 + id.len()])
        }
        _ => None,
    }
}

/// The tenant of a row in [`KeySpace::indexes`]. `None` for any other kind of key.
pub fn parse_index_tenant(key: &[u8]) -> Option<TenantId> {
    let rest = match after_kind(key, DUE) {
        Some(rest) => rest.get(9..)?,
        None => after_kind(key, GATEWAY)?.get(16..)?,
    };
    Some(TenantId(u32::from_be_bytes(*rest.first_chunk()?)))
}

/// The job of a job execution row. `None` for any other kind of key.
pub fn parse_execution_job(key: &[u8]) -> Option<JobId> {
    Some(JobId(take_u64(after_kind(key, JOB_EXECUTION)?.get(4..)?)?.0))
}

/// Whether the row is an audit record or the head of a chain.
pub fn is_audit(key: &[u8]) -> bool {
    matches!(key.get(PREFIX_LEN - 1), Some(&(AUDIT | AUDIT_HEAD)))
}
