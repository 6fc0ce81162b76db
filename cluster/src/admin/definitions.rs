//! Creates, replaces and deletes the definitions of a tenant, such as rules and tables.

use actors::level::Level;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::definitions::{DefinitionRefusal, LEVEL_1_BYTES_MAX};
use crate::catalog::test_runs::run_of_author;
use crate::catalog::{CatalogCommand, Definition, DefinitionChange};

/// The result of a [`DefinitionChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinitionChanged {
    /// The stored definition, or the deleted one.
    pub definition: Definition,
    pub existed: bool,
}

/// The leader sets the time and author.
impl AdminRequest for Box<DefinitionChange> {
    type Response = Box<DefinitionChanged>;

    async fn decide(mut self, admin: &CatalogAdmin) -> Result<Box<DefinitionChanged>, AdminError> {
        if *admin.level.borrow() < self.key().1.properties().level {
            let reason = "not every node supports this feature yet; complete the upgrade with `holdfast cluster \
                 upgrade --finish`";
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        let is_large = matches!(&*self, DefinitionChange::Put { text, .. } if text.len() > LEVEL_1_BYTES_MAX);
        if is_large && *admin.level.borrow() < Level::LARGE_TABLES {
            let reason = "the definition is larger than 1 MiB, which older nodes reject; run `holdfast cluster \
                 upgrade --finish` first";
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        let key = self.key().clone();
        let definitions = admin.definitions.borrow().clone();
        let mut changes_owner = false;
        if let DefinitionChange::Put {
            changed,
            changed_by,
            if_revision,
            ..
        } = &mut *self
        {
            *changed = admin.clock.now();
            let existing = definitions.get(&key).map(|it| &**it);
            *changed_by = admin.definition_author(key.1, existing, if_revision)?;
            changes_owner = existing.is_some_and(|it| run_of_author(&it.changed_by) != run_of_author(changed_by));
        }
        definitions.validate(&self).map_err(to_admin_error)?;
        if let Some(existing) = definitions.unchanged_by(&self).filter(|_| !changes_owner) {
            return Ok(Box::new(DefinitionChanged {
                definition: Definition::clone(existing),
                existed: true,
            }));
        }
        let before = definitions.get(&key).cloned();
        if !admin.write(CatalogCommand::Definitions(self)).await? {
            return Err(rejected(
                AdminRejectionKind::Stale,
                "the definition was changed concurrently; try again",
            ));
        }
        // The change is already applied on this node, but the watch channel is updated shortly afterwards.
        let mut updates = admin.definitions.clone();
        let after = match updates.wait_for(|all| all.version > definitions.version).await {
            Ok(all) => all.get(&key).cloned(),
            Err(_) => return Err(AdminError::Call(CallError::Unknown)),
        };
        let definition = after.or_else(|| before.clone());
        let definition = definition.ok_or_else(|| to_admin_error(DefinitionRefusal::Missing))?;
        Ok(Box::new(DefinitionChanged {
            definition: Definition::clone(&definition),
            existed: before.is_some(),
        }))
    }
}

fn to_admin_error(refusal: DefinitionRefusal) -> AdminError {
    let kind = match refusal {
        DefinitionRefusal::Missing => AdminRejectionKind::NotFound,
        DefinitionRefusal::TooMany(_) | DefinitionRefusal::Immutable | DefinitionRefusal::ModelsTooLarge => {
            AdminRejectionKind::Conflict
        }
        DefinitionRefusal::TooLarge(_) => AdminRejectionKind::Invalid,
        DefinitionRefusal::Stale => AdminRejectionKind::Stale,
    };
    rejected(kind, refusal.to_string())
}
