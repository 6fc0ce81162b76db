//! The canonical TOML text of shared values, so that `"24h"` equals `"1d"`, and their order.

use actors::wire::duration;
use toml_edit::{Array, InlineTable, Value};

use crate::oidc::{group_role, GroupRole};
use crate::reader::ConfigTable;
use crate::{bytes, variables};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    Count,
    Duration,
    Size,
    /// A size of which 0 means no limit.
    SizeLimit,
    Flag,
    Text,
    Roles,
}

impl ValueType {
    /// Accepts what a variable accepts. `None` if `text` has another type.
    pub fn canonical(self, text: &str) -> Option<String> {
        let text = text.trim();
        let string = || variables::text(text).as_str().map(str::to_owned);
        let value = match self {
            Self::Count => Value::from(variables::value(text).as_integer()?),
            Self::Flag => Value::from(variables::value(text).as_bool()?),
            Self::Duration => Value::from(duration::show(duration::parse(&string()?).ok()?)),
            Self::Size | Self::SizeLimit => {
                let number = variables::value(text).as_integer().map(|number| number.to_string());
                Value::from(bytes::show(bytes::parse(&number.or_else(string)?).ok()?))
            }
            Self::Text => Value::from(string()?),
            Self::Roles => return Some(show_roles(&parse_roles(text)?)),
        };
        Some(value.to_string())
    }

    /// A number by which canonical values are ordered. Durations are in milliseconds.
    pub fn magnitude(self, text: &str) -> Option<u64> {
        let text = text.trim_matches('"');
        match self {
            Self::Count => text.parse().ok(),
            Self::Flag => text.parse::<bool>().ok().map(u64::from),
            Self::Duration => duration::parse(text).ok()?.as_millis().try_into().ok(),
            Self::Size => bytes::parse(text).ok(),
            Self::SizeLimit => bytes::parse(text)
                .ok()
                .map(|bytes| if bytes == 0 { u64::MAX } else { bytes }),
            Self::Text | Self::Roles => None,
        }
    }

    /// The reverse of [`Self::magnitude`].
    pub fn show(self, magnitude: u64) -> String {
        match self {
            Self::Duration => Value::from(duration::show(std::time::Duration::from_millis(magnitude))).to_string(),
            Self::SizeLimit if magnitude == u64::MAX => Self::Size.show(0),
            Self::Size | Self::SizeLimit => Value::from(bytes::show(magnitude)).to_string(),
            Self::Count | Self::Flag | Self::Text | Self::Roles => magnitude.to_string(),
        }
    }

    /// The access that both values grant. An unreadable value grants none.
    pub(super) fn narrower(self, first: String, second: String) -> String {
        if self != Self::Roles || first == second {
            return std::cmp::min_by_key(first, second, |value| self.magnitude(value));
        }
        let [first, second] = [first, second].map(|text| parse_roles(&text).unwrap_or_default());
        let mut common = Vec::new();
        for one in &first {
            for role in second.iter().filter_map(|other| common_role(one, other)) {
                if !common.contains(&role) {
                    common.push(role);
                }
            }
        }
        show_roles(&common)
    }
}

fn common_role(one: &GroupRole, other: &GroupRole) -> Option<GroupRole> {
    let overlaps = one.tenant.is_none() || other.tenant.is_none() || one.tenant == other.tenant;
    if one.group != other.group || !overlaps {
        return None;
    }
    let tenant = one.tenant.as_ref().or(other.tenant.as_ref());
    // Roles are not nested: a viewer reads the audit log, which an operator cannot.
    let (narrower, _) = [(one, other), (other, one)].into_iter().find(|(inner, outer)| {
        let extra = inner.role.permissions().without(outer.role.permissions());
        extra.is_empty() || (tenant.is_some() && extra.tenant_scoped().is_empty())
    })?;
    Some(GroupRole {
        tenant: tenant.cloned(),
        ..narrower.clone()
    })
}

fn parse_roles(text: &str) -> Option<Vec<GroupRole>> {
    let role = |row: &Value| {
        let fields = row.as_inline_table()?.iter();
        let values = fields
            .map(|(name, value)| (name.to_owned(), (value.clone(), 0)))
            .collect();
        group_role(&ConfigTable { line: 0, values }).ok()
    };
    let value = text.parse::<Value>().ok()?;
    let rows = value.as_array()?.iter();
    rows.map(role).collect()
}

fn show_roles(roles: &[GroupRole]) -> String {
    let row = |it: &GroupRole| {
        let fields = [("group", it.group.as_str()), ("role", it.role.display_name())];
        let tenant = it.tenant.as_deref().map(|name| ("tenant", name));
        fields.into_iter().chain(tenant).collect::<InlineTable>()
    };
    roles.iter().map(row).collect::<Array>().to_string()
}
