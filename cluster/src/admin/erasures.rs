//! Changes the catalog's list of erased devices.

use actors::level::Level;
use serde::{Deserialize, Serialize};

use super::{denied, Admin, AdminError, AdminRequest, DeniedKind};
use crate::catalog::{CatalogCommand, ErasureChange};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasuresChanged;

impl AdminRequest for ErasureChange {
    type Done = ErasuresChanged;

    async fn decide(self, admin: &Admin) -> Result<ErasuresChanged, AdminError> {
        if *admin.level.borrow() < Level::ERASURES {
            return Err(denied(DeniedKind::Conflict, "the cluster's feature level is too low"));
        }
        admin.write(CatalogCommand::Erasures(self)).await?;
        Ok(ErasuresChanged)
    }
}
