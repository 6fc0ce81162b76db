//! Images of firmware, as their tenant's operators add and remove them.

use serde::{Deserialize, Serialize};

use super::{denied, Admin, AdminError, AdminRequest, DeniedKind};
use crate::catalog::images::ImageRefusal;
use crate::catalog::{CatalogCommand, Image, ImageChange};

/// What came of an [`ImageChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageChanged {
    /// As it is stored, or as it was before it was removed.
    pub image: Image,
    /// It was there already.
    pub was_known: bool,
}

/// Time and author are set here.
impl AdminRequest for ImageChange {
    type Done = ImageChanged;

    async fn decide(mut self, admin: &Admin) -> Result<ImageChanged, AdminError> {
        if let Self::Add { image, .. } = &mut self {
            image.added = admin.clock.now();
            image.added_by = admin.by.as_ref().map_or_else(String::new, |by| by.who.clone());
        }
        let (tenant, id) = self.about();
        let images = admin.images.borrow().clone();
        images.judge(&self).map_err(refused)?;
        if matches!(self, Self::Remove { .. }) {
            let jobs = admin.jobs.borrow().clone();
            let link = format!("/artifacts/{}?", id.digits());
            let mut active = jobs.of(tenant).filter(|(_, job)| job.stage.is_active());
            if let Some((job, _)) = active.find(|(_, job)| job.plan.firmware_order_contains(&link)) {
                let reason =
                    format!("job {job} is installing this image; wait for it, or run `holdfast job stop {job}`");
                return Err(denied(DeniedKind::Conflict, reason));
            }
        }
        let known = images.get(tenant, id);
        let added = match &self {
            Self::Add { image, .. } => Some(image.clone()),
            Self::Remove { .. } => None,
        };
        let image = known.cloned().or(added);
        let changed = ImageChanged {
            image: image.ok_or_else(|| refused(ImageRefusal::Missing))?,
            was_known: known.is_some(),
        };
        match admin.write(CatalogCommand::Images(self)).await? {
            true => Ok(changed),
            false => Err(denied(DeniedKind::Stale, "somebody else changed the images; try again")),
        }
    }
}

fn refused(refusal: ImageRefusal) -> AdminError {
    let kind = match refusal {
        ImageRefusal::Missing => DeniedKind::NotFound,
        ImageRefusal::Many | ImageRefusal::Large { .. } => DeniedKind::Conflict,
        ImageRefusal::Name | ImageRefusal::Size => DeniedKind::Invalid,
    };
    denied(kind, refusal.to_string())
}
