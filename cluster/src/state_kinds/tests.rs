//! Checks the declarations against the released format, and a tenant's copy against a scan of the whole shard.

use std::collections::BTreeSet;

use actors::id::TenantId;
use actors::wire::codec;

use super::*;
use crate::keys::{self, KeySpace, GENERATION_PREFIX_LEN};
use crate::raft::machine::RowWriter;
use crate::testing::{applied, omitted_from_copy, SHARD};

const SPACE: KeySpace = KeySpace {
    shard: SHARD,
    generation: 0,
};

fn sample_key(space: KeySpace, kind: RowKind, tenant: TenantId) -> Vec<u8> {
    let number = tenant.0.to_be_bytes();
    match kind.declaration().layout {
        KeyLayout::Single | KeyLayout::Other => space.key(kind),
        KeyLayout::Tenant => space.key_with(kind, &[&number]),
        KeyLayout::Device(skipped) => space.key_with(kind, &[&number, &vec![0; skipped], b"a"]),
        KeyLayout::Index(skipped) => space.key_with(kind, &[&vec![0; skipped], &number, b"a"]),
        KeyLayout::Encoded => space.key_with(kind, &[&codec::encode(&tenant)]),
    }
}

#[test]
fn a_key_has_exactly_one_kind() {
    for group in [RowGroup::Shard, RowGroup::Catalog] {
        for kind in group.kinds() {
            let key = sample_key(SPACE, kind, TenantId::DEFAULT);
            let owners = group.kinds().filter(|other| SPACE.range(*other).contains(&key));
            assert_eq!(Vec::from_iter(owners), [kind]);
            assert_eq!(SPACE.key(keys::kind_of(&key).unwrap()), SPACE.key(kind));
            assert_eq!(keys::end_of_internal_rows(&key), None);
        }
    }
}

#[test]
fn a_copy_omits_only_the_rows_of_the_stamp() {
    let (shared, _machine) = applied::replica();
    let batch = RowWriter::collect(shared.space(), |rows| {
        for kind in RowGroup::Shard.kinds() {
            rows.put(sample_key(rows.space, kind, TenantId::DEFAULT), vec![0]);
        }
        rows.put([&rows.space.all().from[..], b"xundeclared"].concat(), vec![0]);
        Ok(())
    });
    shared.write(batch.unwrap()).unwrap();
    assert_eq!(omitted_from_copy(&shared), BTreeSet::from(["xundeclared".to_owned()]));
}

/// Stamps of different releases compare digests of these ranges, in this order. A later kind has no rows while the
/// other stamp runs an earlier release.
#[test]
fn the_copied_ranges_are_those_of_the_released_format() {
    let ranges = SPACE.tenant_ranges(TenantId(b'T'.into()), InReplication::Copied);
    let starts = ranges.into_iter().chain(SPACE.indexes()).map(|range| range.from);
    let names = starts.map(|key| String::from_utf8_lossy(&key[GENERATION_PREFIX_LEN..]).replace("\0\0\0T", "#"));
    assert_eq!(
        Vec::from_iter(names).join(" "),
        "a# c# d# e# f# h# i# j# k# l# m# n# o# p# q# r# t# w# xconflict/# xdead/h/# xdead/r/# xdead/s/# xgroup-session/T \
         xgroup/T xprofile/# xslo-head/# xslo/# xtally/T xusage-day/# xusage-deleted/# xusage-head/# \
         xusage-midnight/# xusage-quarter/# xusage/# z# g u"
    );
}
