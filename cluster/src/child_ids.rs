//! The ids of the children that a gateway device registers (`docs/internals/adr/0155`).
//!
//! A name is unique only within its gateway. The child's id is the name if that is free, and otherwise the qualified id
//! `GATEWAY.NAME`. A name that looks like a qualified id is always qualified, so an id and its gateway determine the
//! name, and no table of names is stored. Here, a name is already percent-encoded.

use actors::id::DeviceId;

/// `None` if the id would be too long.
pub fn qualified(gateway: &DeviceId, name: &DeviceId) -> Option<DeviceId> {
    DeviceId::parse(&format!("{gateway}.{name}")).ok()
}

/// Whether the name itself can be the id of the child.
pub fn may_be_plain(gateway: &DeviceId, name: &DeviceId) -> bool {
    name != gateway && unqualified(gateway, name).is_none()
}

/// The ids that the child can have, in order of preference.
pub fn candidates(gateway: &DeviceId, name: &DeviceId) -> Vec<DeviceId> {
    let plain = may_be_plain(gateway, name).then(|| name.clone());
    plain.into_iter().chain(qualified(gateway, name)).collect()
}

/// The name under which the gateway knows the child with this id.
pub fn name_of(gateway: &DeviceId, id: &DeviceId) -> DeviceId {
    unqualified(gateway, id).unwrap_or_else(|| id.clone())
}

/// The qualified id of a child whose id is its name. `None` for any other id.
pub fn replacement_for(gateway: &DeviceId, id: &DeviceId) -> Option<DeviceId> {
    qualified(gateway, id).filter(|_| may_be_plain(gateway, id))
}

fn unqualified(gateway: &DeviceId, id: &DeviceId) -> Option<DeviceId> {
    let name = id.as_str().strip_prefix(gateway.as_str())?.strip_prefix('.')?;
    DeviceId::parse(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_of_a_child_leads_back_to_its_name() {
        let (gateway, long) = (DeviceId::parse("hub").unwrap(), "x".repeat(126));
        for (name, expected) in [
            ("lamp", vec!["lamp", "hub.lamp"]),
            ("hub", vec!["hub.hub"]),
            ("hub.lamp", vec!["hub.hub.lamp"]),
            ("hub.", vec!["hub.", "hub.hub."]),
            ("hub2.lamp", vec!["hub2.lamp", "hub.hub2.lamp"]),
            (long.as_str(), vec![long.as_str()]),
        ] {
            let name = DeviceId::parse(name).unwrap();
            let ids = candidates(&gateway, &name);
            assert_eq!(Vec::from_iter(ids.iter().map(DeviceId::as_str)), expected);
            assert!(ids.iter().all(|id| name_of(&gateway, id) == name), "{name}");
        }
    }
}
