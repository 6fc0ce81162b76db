//! What people define for their tenant.

use actors::level::Level;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::{denied, Admin, AdminError, AdminRequest, DeniedKind};
use crate::catalog::definitions::{DefinitionRefusal, LEVEL_1_BYTES_MAX};
use crate::catalog::{CatalogCommand, Definition, DefinitionChange};

/// What came of a [`DefinitionChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinitionChanged {
    /// As it is now, or as it was before it was removed.
    pub definition: Definition,
    pub was_known: bool,
}

/// Time and author are set here.
impl AdminRequest for Box<DefinitionChange> {
    type Done = Box<DefinitionChanged>;

    async fn decide(mut self, admin: &Admin) -> Result<Box<DefinitionChanged>, AdminError> {
        if *admin.level.borrow() < Level::FEEDS {
            let why = "not every node speaks it yet; end the upgrade with `holdfast cluster upgrade --finish`";
            return Err(denied(DeniedKind::Conflict, why));
        }
        let is_large = matches!(&*self, DefinitionChange::Put { text, .. } if text.len() > LEVEL_1_BYTES_MAX);
        if is_large && *admin.level.borrow() < Level::LARGE_TABLES {
            let why = "it has more than 1 MiB, which older nodes refuse; run `holdfast cluster upgrade --finish` first";
            return Err(denied(DeniedKind::Conflict, why));
        }
        if let DefinitionChange::Put {
            changed, changed_by, ..
        } = &mut *self
        {
            *changed = admin.clock.now();
            *changed_by = admin.by.as_ref().map_or_else(String::new, |by| by.who.clone());
        }
        let at = self.about().clone();
        let definitions = admin.definitions.borrow().clone();
        definitions.judge(&self).map_err(refused)?;
        if let Some(known) = definitions.unchanged_by(&self) {
            return Ok(Box::new(DefinitionChanged {
                definition: Definition::clone(known),
                was_known: true,
            }));
        }
        let before = definitions.get(&at).cloned();
        if !admin.write(CatalogCommand::Definitions(self)).await? {
            return Err(denied(DeniedKind::Stale, "somebody else changed it; try again"));
        }
        // It is applied here already, and told a moment later.
        let mut told = admin.definitions.clone();
        let after = match told.wait_for(|all| all.version > definitions.version).await {
            Ok(all) => all.get(&at).cloned(),
            Err(_) => return Err(AdminError::Call(CallError::Unknown)),
        };
        let definition = after.or_else(|| before.clone());
        let definition = definition.ok_or_else(|| refused(DefinitionRefusal::Missing))?;
        Ok(Box::new(DefinitionChanged {
            definition: Definition::clone(&definition),
            was_known: before.is_some(),
        }))
    }
}

fn refused(refusal: DefinitionRefusal) -> AdminError {
    let kind = match refusal {
        DefinitionRefusal::Missing => DeniedKind::NotFound,
        DefinitionRefusal::Many(_) => DeniedKind::Conflict,
        DefinitionRefusal::Long(_) => DeniedKind::Invalid,
        DefinitionRefusal::Stale => DeniedKind::Stale,
    };
    denied(kind, refusal.to_string())
}
