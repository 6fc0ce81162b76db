//! A person who has signed in, and the role that their groups grant.

use node_config::oidc::GroupRole;
use serde_json::Value;

/// Identified by issuer and subject. The name is for display only, because people can often change it.
#[derive(Clone, Debug)]
pub struct Person {
    pub issuer: String,
    pub subject: String,
    pub name: String,
    /// `None` if the provider sent no such claim.
    pub groups: Option<Vec<String>>,
}

impl Person {
    /// `groups_claim` is the name of a claim, or a path such as `realm_access.roles`.
    pub(crate) fn from_claims(claims: &Value, groups_claim: &str) -> Self {
        let text = |name: &str| claims[name].as_str().map(str::to_owned);
        let groups = claims
            .get(groups_claim)
            .or_else(|| groups_claim.split('.').try_fold(claims, |value, name| value.get(name)));
        let groups = groups.map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        let names = ["email", "preferred_username", "name", "sub"]
            .into_iter()
            .filter_map(text);
        Self {
            issuer: text("iss").unwrap_or_default(),
            subject: text("sub").unwrap_or_default(),
            name: names
                .map(|name| name.replace(char::is_control, "?"))
                .find(|name| !name.is_empty())
                .unwrap_or_default(),
            groups: groups.map(|groups| groups.iter().filter_map(Value::as_str).map(str::to_owned).collect()),
        }
    }

    /// The person's highest role, for `tenant` if one is named. Among equal roles, a cluster-wide one comes first.
    pub fn role<'a>(&self, roles: &'a [GroupRole], tenant: Option<&str>) -> Option<&'a GroupRole> {
        let groups = self.groups.as_ref()?;
        let applies = |it: &&GroupRole| {
            groups.contains(&it.group) && it.tenant.as_deref().zip(tenant).is_none_or(|(own, named)| own == named)
        };
        roles
            .iter()
            .filter(applies)
            .min_by_key(|it| (it.role as u8, it.tenant.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use node_auth::access::permission::AccessRole::{Auditor, Operator, Owner};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_role_applies_only_with_its_own_group_and_tenant() {
        let roles = [
            ("all", Auditor, None),
            ("a", Owner, Some("acme")),
            ("z", Operator, Some("zeta")),
        ]
        .map(|(group, role, tenant)| GroupRole {
            group: group.into(),
            role,
            tenant: tenant.map(Into::into),
        });
        for (groups, tenant, expected) in [
            (json!(["all", "a"]), None, Some(1)),
            (json!(["all", "a"]), Some("zeta"), Some(0)),
            (json!(["a"]), Some("zeta"), None),
            (json!("z"), None, Some(2)),
            (json!(["A", "al", 1]), None, None),
            (json!(null), None, None),
        ] {
            let person = Person::from_claims(&json!({ "realm": { "roles": groups } }), "realm.roles");
            assert_eq!(
                person.role(&roles, tenant),
                expected.map(|at| &roles[at]),
                "{groups} {tenant:?}"
            );
        }
    }
}
