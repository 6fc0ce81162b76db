//! Opaque pagination cursors for device queries. A cursor is valid only for the query that produced it.

use actors::expr::{DeviceFilters, Expr};
use actors::id::{DeviceId, TenantId};
use actors::wire::codec;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine as _;
use serde::{Deserialize, Serialize};

/// Upper limit on the length of a cursor, with headroom: base64 of an id and a hash.
const CURSOR_BYTES_MAX: usize = 512;

#[derive(Serialize, Deserialize)]
struct DevicePageCursor {
    query: u64,
    after: DeviceId,
}

/// Hashes the query, so that a cursor is not used with another one by mistake. Simple filters hash the same in every
/// version, so that pagination can continue on a node of another version.
fn query_hash(tenant: TenantId, filter: Option<&Expr>) -> u64 {
    let terms = filter.map_or_else(|| Some(DeviceFilters::default()), Expr::terms);
    let bytes = match terms {
        Some(terms) => {
            let status = terms.status.map(|s| s as u8);
            let belongs = (&terms.gateway, &terms.enrolled);
            codec::encode(&(tenant, &terms.id_prefix, status, terms.connected, belongs))
        }
        None => codec::encode(&(tenant, filter.map(ToString::to_string))),
    };
    xxhash_rust::xxh3::xxh3_64(&bytes)
}

pub fn write(tenant: TenantId, filter: Option<&Expr>, after: DeviceId) -> String {
    let query = query_hash(tenant, filter);
    URL_SAFE_NO_PAD.encode(codec::seal(&DevicePageCursor { query, after }))
}

/// Returns the device after which the page starts, or `None` if the text is not a cursor of this query.
pub fn read(tenant: TenantId, filter: Option<&Expr>, text: &str) -> Option<DeviceId> {
    if text.len() > CURSOR_BYTES_MAX {
        return None;
    }
    let cursor: DevicePageCursor = codec::open(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
    (cursor.query == query_hash(tenant, filter)).then_some(cursor.after)
}

#[cfg(test)]
mod tests {
    use actors::expr::ExprDialect;

    use super::*;

    #[test]
    fn cursor_is_valid_only_for_its_query() {
        let id = DeviceId::parse("pump-1").unwrap();
        let expr = |text| Expr::parse(text, ExprDialect::Device).unwrap();
        let filters = [
            None,
            Some(expr("connected")),
            Some(expr("tags.a = 1")),
            Some(expr("tags.a = 2")),
        ];
        for filter in &filters {
            let cursor = write(TenantId::DEFAULT, filter.as_ref(), id.clone());
            for other in &filters {
                let expected = (filter == other).then(|| id.clone());
                assert_eq!(read(TenantId::DEFAULT, other.as_ref(), &cursor), expected);
            }
            assert_eq!(read(TenantId(2), filter.as_ref(), &cursor), None);
        }
        assert_eq!(read(TenantId::DEFAULT, None, "nonsense"), None);
        let longest = DeviceId::parse(&"x".repeat(128)).unwrap();
        assert!(write(TenantId::DEFAULT, None, longest).len() <= CURSOR_BYTES_MAX);
    }
}
