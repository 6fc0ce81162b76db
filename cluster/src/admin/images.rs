//! Adds and deletes the firmware images of a tenant.

use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::images::ImageRefusal;
use crate::catalog::test_runs::{run_of_author, CLEANUP_ACTOR_PREFIX};
use crate::catalog::{CatalogCommand, Image, ImageChange};

/// The result of an [`ImageChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageChanged {
    /// The stored image, or the deleted one.
    pub image: Image,
    /// Whether the image existed before the change.
    pub existed: bool,
}

/// The leader sets the time and author.
impl AdminRequest for ImageChange {
    type Response = ImageChanged;

    async fn decide(mut self, admin: &CatalogAdmin) -> Result<ImageChanged, AdminError> {
        if let Self::Add { image, .. } = &mut self {
            image.added = admin.clock.now();
            image.added_by = admin.author()?;
        }
        let (tenant, id) = self.key();
        let images = admin.images.borrow().clone();
        images.validate(&self).map_err(to_admin_error)?;
        if matches!(self, Self::Remove { .. }) {
            let cleaned_run = admin
                .by
                .as_ref()
                .and_then(|by| by.who.strip_prefix(CLEANUP_ACTOR_PREFIX));
            if cleaned_run.is_some() && cleaned_run != images.get(tenant, id).and_then(|it| run_of_author(&it.added_by))
            {
                let reason = "the image no longer belongs to the test run";
                return Err(rejected(AdminRejectionKind::Stale, reason));
            }
            let jobs = admin.jobs.borrow().clone();
            let link = format!("/artifacts/{}?", id.digits());
            let mut active = jobs.for_tenant(tenant).filter(|(_, job)| job.stage.is_active());
            if let Some((job, _)) = active.find(|(_, job)| job.plan.firmware_order_contains(&link)) {
                let reason =
                    format!("job {job} is installing this image; wait for it, or run `holdfast job stop {job}`");
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
        }
        let existing = images.get(tenant, id);
        let added = match &self {
            Self::Add { image, .. } => Some(image.clone()),
            Self::Remove { .. } => None,
        };
        let image = existing.cloned().or(added);
        let changed = ImageChanged {
            image: image.ok_or_else(|| to_admin_error(ImageRefusal::Missing))?,
            existed: existing.is_some(),
        };
        if admin.write(CatalogCommand::Images(self)).await? {
            Ok(changed)
        } else {
            Err(rejected(
                AdminRejectionKind::Stale,
                "the firmware images were changed concurrently; try again",
            ))
        }
    }
}

fn to_admin_error(refusal: ImageRefusal) -> AdminError {
    let kind = match refusal {
        ImageRefusal::Missing => AdminRejectionKind::NotFound,
        ImageRefusal::TooMany | ImageRefusal::TotalTooLarge { .. } => AdminRejectionKind::Conflict,
        ImageRefusal::InvalidName | ImageRefusal::InvalidSize => AdminRejectionKind::Invalid,
    };
    rejected(kind, refusal.to_string())
}
