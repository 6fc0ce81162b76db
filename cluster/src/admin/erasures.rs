//! Changes the catalog's list of erased devices.

use actors::level::Level;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::{CatalogCommand, ErasureChange};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasuresChanged;

impl AdminRequest for ErasureChange {
    type Response = ErasuresChanged;

    async fn decide(self, admin: &CatalogAdmin) -> Result<ErasuresChanged, AdminError> {
        if *admin.level.borrow() < Level::ERASURES {
            return Err(rejected(
                AdminRejectionKind::Conflict,
                "the cluster's feature level is too low",
            ));
        }
        admin.write(CatalogCommand::Erasures(self)).await?;
        Ok(ErasuresChanged)
    }
}
