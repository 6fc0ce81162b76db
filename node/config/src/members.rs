//! The `cluster.members` array: the initial cluster members and their addresses.

use cluster::config::ClusterMember;
use cluster::NodeAddress;

use super::hints::unknown_name_message;
use super::reader::{ConfigReader, ConfigTable};

/// Maximum number of members in a configuration.
pub const MEMBERS_MAX: usize = 256;

const FIELDS: [&str; 5] = ["id", "peer", "mqtt", "http", "zone"];

/// Returns the valid members and records problems for the others.
pub fn read(reader: &mut ConfigReader<'_>) -> Vec<ClusterMember> {
    let rows = reader.rows("cluster", "members");
    if rows.len() > MEMBERS_MAX {
        let reason = format!("has {} members, at most {MEMBERS_MAX} are allowed", rows.len());
        reader.reject("cluster", "members", reason);
        return Vec::new();
    }
    let mut members: Vec<ClusterMember> = Vec::new();
    for row in &rows {
        let Some(member) = member(reader, row) else { continue };
        if let Some(find_conflict) = conflict(&members, &member) {
            reader.reject_line(row.line, "cluster.members", find_conflict);
        }
        members.push(member);
    }
    members
}

fn member(reader: &mut ConfigReader<'_>, row: &ConfigTable) -> Option<ClusterMember> {
    for (name, (_, line)) in &row.values {
        if !FIELDS.contains(&name.as_str()) {
            let reason = unknown_name_message(name, FIELDS.into_iter(), "key");
            reader.reject_line(*line, &format!("cluster.members.{name}"), reason);
        }
    }
    let id = match row.values.get("id").map(|(value, line)| (value.as_integer(), *line)) {
        Some((Some(id), _)) if (1..=i64::from(u32::MAX)).contains(&id) => u64::try_from(id).ok(),
        Some((_, line)) => {
            reader.reject_line(line, "cluster.members.id", "must be a positive integer");
            None
        }
        None => {
            reader.reject_line(row.line, "cluster.members.id", "is missing and has no default");
            None
        }
    };
    let peer = address(reader, row, "peer");
    let mqtt = address(reader, row, "mqtt");
    let http = address(reader, row, "http");
    let zone = match row.values.get("zone").map(|(value, line)| (value.as_str(), *line)) {
        None => Some("zone-1".to_owned()),
        Some((Some(zone), _)) if !zone.is_empty() && zone.len() <= 64 => Some(zone.to_owned()),
        Some((_, line)) => {
            reader.reject_line(line, "cluster.members.zone", "must be a string of 1 to 64 characters");
            None
        }
    };
    Some(ClusterMember {
        id: id?,
        peer: peer?,
        mqtt: mqtt?,
        http: http?,
        zone: zone?,
    })
}

fn address(reader: &mut ConfigReader<'_>, row: &ConfigTable, name: &str) -> Option<NodeAddress> {
    let key = format!("cluster.members.{name}");
    let Some((value, line)) = row.values.get(name) else {
        reader.reject_line(row.line, &key, "is missing and has no default");
        return None;
    };
    let parsed = value.as_str().and_then(|text| text.parse().ok());
    if parsed.is_none() {
        reader.reject_line(
            *line,
            &key,
            "must be HOST:PORT in quotes, such as \"127.0.0.1:7400\" or \"node-1:7400\"",
        );
    }
    parsed
}

fn conflict(members: &[ClusterMember], new: &ClusterMember) -> Option<String> {
    for old in members {
        if old.id == new.id {
            return Some(format!("duplicate id {}; node IDs are never reused", new.id));
        }
        let addresses = [&new.peer, &new.mqtt, &new.http];
        if let Some(shared) = [&old.peer, &old.mqtt, &old.http]
            .into_iter()
            .find(|address| addresses.contains(address))
        {
            return Some(format!("members {} and {} both use {shared}", old.id, new.id));
        }
    }
    None
}
