//! Decides which device CAs count for a tenant, from a stamp's configuration and its records of other stamps.

use std::collections::BTreeSet;

use actors::id::TenantId;
use cluster::catalog::Definitions;

use crate::device_roots::{add_roots_of, DeviceRoots};
use crate::{StampDeviceRoots, TenantsByRoot};

/// The CAs in all records of this stamp.
pub struct RecordedRoots {
    pub by_root: TenantsByRoot,
    /// Whether `default` began on another stamp.
    is_default_inherited: bool,
    /// The CAs whose certificates belong to a renamed fleet, even if this stamp has no copy of that fleet.
    pub(crate) of_renamed_fleets: BTreeSet<String>,
}

impl RecordedRoots {
    pub fn read(definitions: &Definitions) -> Self {
        let of_default = definitions.list::<StampDeviceRoots>(TenantId::DEFAULT);
        let of_default = Vec::from_iter(of_default.filter_map(|it| it.read().ok()));
        Self::new(StampDeviceRoots::by_root(definitions, |_, _| true), of_default)
    }

    fn new(by_root: TenantsByRoot, of_default: Vec<StampDeviceRoots>) -> Self {
        let is_default_inherited = of_default.iter().any(|it| it.is_inherited);
        let mut of_renamed_fleets = BTreeSet::from_iter(of_default.into_iter().flat_map(|it| it.excluded));
        for (root, tenants) in &by_root {
            if tenants.iter().any(|(id, is_implicit)| *is_implicit && id.is_renamed()) {
                of_renamed_fleets.insert(root.clone());
            }
        }
        Self {
            by_root,
            is_default_inherited,
            of_renamed_fleets,
        }
    }

    /// The CAs of a renamed fleet that must not count for `default`. A cluster that replaces that fleet's stamp has
    /// them in its configuration, although its implicit tenant is the other fleet.
    pub fn foreign(&self, implicit: TenantId) -> BTreeSet<String> {
        if implicit != TenantId::DEFAULT || !self.is_default_inherited {
            return BTreeSet::new();
        }
        let is_shared = |root: &&String| self.by_root.get(*root).and_then(|it| it.get(&implicit)) == Some(&true);
        self.of_renamed_fleets
            .iter()
            .filter(|root| !is_shared(root))
            .cloned()
            .collect()
    }

    /// The CAs for a new edge. An edge of a tenant that began as `default` accepts certificates that name no tenant
    /// from all of its CAs, so it gets only the CAs that may issue those.
    pub fn for_edge(&self, tenant: TenantId, implicit: TenantId, configured: &BTreeSet<String>) -> Vec<String> {
        let mut roots = configured_roots(tenant, implicit, &self.foreign(implicit), configured);
        add_roots_of(tenant, &self.by_root, &mut roots);
        roots.retain(|_, is_implicit| *is_implicit || tenant.original() != TenantId::DEFAULT);
        roots.into_keys().collect()
    }
}

/// The `configured` CAs of a stamp that count for the tenant.
pub(crate) fn configured_roots<'a>(
    tenant: TenantId,
    implicit: TenantId,
    foreign: &BTreeSet<String>,
    configured: impl IntoIterator<Item = &'a String>,
) -> DeviceRoots {
    let roots = configured
        .into_iter()
        .map(|root| (root.clone(), tenant == implicit && !foreign.contains(root)));
    // A certificate that names `default` counts as one that names no tenant.
    roots
        .filter(|(_, is_implicit)| *is_implicit || tenant != TenantId::DEFAULT)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EU: TenantId = TenantId::DEFAULT;
    const US: TenantId = TenantId(TenantId::RENAMED.start);

    #[test]
    fn a_fleet_gets_only_its_own_roots() {
        // The implicit tenant; whether `default` is inherited; the configured CA; the recorded CAs of eu and us; the
        // CAs for the edges of eu and us.
        #[rustfmt::skip]
        let cases = [
            ("eu", EU, false, "e", [None, Some("u")], ["e", "u"]),
            ("us", US, true, "u", [Some("e"), None], ["e", "u"]),
            ("us rebuilt", EU, true, "u", [Some("e"), Some("u")], ["e", "u"]),
            ("us rebuilt, eu without a CA", EU, true, "u", [None, Some("u")], ["", "u"]),
            ("eu rebuilt with a new CA", EU, true, "n", [Some("e"), Some("u")], ["en", "u"]),
            ("eu with a shared CA", EU, false, "s", [None, Some("s")], ["s", "s"]),
            ("us with a shared CA", US, true, "s", [Some("s"), None], ["s", "s"]),
            ("rebuilt with a shared CA", EU, true, "s", [Some("s"), Some("s")], ["s", "s"]),
        ];
        for (case, implicit, is_default_inherited, configured, recorded, expected) in cases {
            let mut by_root = TenantsByRoot::new();
            for (tenant, root) in [EU, US].into_iter().zip(recorded) {
                if let Some(root) = root {
                    by_root.entry(root.to_owned()).or_default().insert(tenant, true);
                }
            }
            let mut of_default = StampDeviceRoots::default();
            of_default.is_inherited = is_default_inherited;
            let all = RecordedRoots::new(by_root, vec![of_default]);
            let of = |tenant| all.for_edge(tenant, implicit, &[configured.to_owned()].into()).concat();
            assert_eq!([EU, US].map(of), expected, "{case}");
            assert_eq!(of(TenantId(7)), configured, "{case}");
        }
    }

    #[test]
    fn a_root_of_a_renamed_fleet_stays_foreign_without_a_copy_of_that_fleet() {
        let mut of_default = StampDeviceRoots::default();
        of_default.is_inherited = true;
        of_default.excluded = ["shared", "u"].map(String::from).into();
        let by_root = [("shared".to_owned(), [(EU, true)].into())].into();
        let all = RecordedRoots::new(by_root, vec![of_default]);
        assert_eq!(all.foreign(EU), ["u".to_owned()].into());
    }
}
