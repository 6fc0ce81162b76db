//! Firmware image metadata: owner, size and name.
//!
//! Stored separately from the catalog. Every node keeps the image files ([`crate::images`]) and downloads or deletes
//! them to match this metadata.

use std::collections::BTreeMap;

use actors::id::{ImageId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::test_runs::run_of_author;

/// Maximum number of images across all tenants.
pub const IMAGES_MAX: usize = 1_000;
/// Maximum size of one image.
pub const IMAGE_BYTES_MAX: u64 = 2 << 30;
/// Maximum length of an image name.
pub const NAME_CHARS_MAX: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRegistry {
    /// Incremented on every change.
    pub version: u64,
    pub by_id: BTreeMap<(TenantId, ImageId), Image>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Display name.
    pub name: String,
    /// Size in bytes.
    pub size: u64,
    pub added: Timestamp,
    /// Id of the caller that added it.
    pub added_by: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageChange {
    /// A no-op if the tenant already has the image, unless this takes it from a test run.
    Add {
        tenant: TenantId,
        id: ImageId,
        image: Image,
        /// Limit on the total size of all images.
        bytes_max: u64,
    },
    Remove {
        tenant: TenantId,
        id: ImageId,
    },
}

/// The reason an image change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageRefusal {
    #[error("the limit of {IMAGES_MAX} firmware images is reached; remove some")]
    TooMany,
    #[error("firmware images would total {sum} bytes, but artifacts.bytes_max is {max}; remove some")]
    TotalTooLarge { sum: u64, max: u64 },
    #[error("a name must have 1 to {NAME_CHARS_MAX} characters and no control characters")]
    InvalidName,
    #[error("a firmware image must have 1 to {IMAGE_BYTES_MAX} bytes")]
    InvalidSize,
    #[error("the tenant has no such image")]
    Missing,
}

impl ImageRegistry {
    pub fn get(&self, tenant: TenantId, id: ImageId) -> Option<&Image> {
        self.by_id.get(&(tenant, id))
    }

    /// A tenant's images, sorted by id.
    pub fn for_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (ImageId, &Image)> {
        let own = self.by_id.iter().filter(move |((owner, _), _)| *owner == tenant);
        own.map(|((_, id), image)| (*id, image))
    }

    /// The tenants that own the image.
    pub fn owners(&self, id: ImageId) -> impl Iterator<Item = TenantId> + '_ {
        let known = self.by_id.keys().filter(move |(_, known)| *known == id);
        known.map(|(tenant, _)| *tenant)
    }

    /// The required files and their sizes. An image shared by several tenants is stored once.
    pub fn files(&self) -> BTreeMap<ImageId, u64> {
        let files = self.by_id.iter().map(|((_, id), image)| (*id, image.size));
        files.collect()
    }

    /// Validates a change without applying it.
    pub fn validate(&self, change: &ImageChange) -> Result<(), ImageRefusal> {
        let (tenant, id, image, bytes_max) = match change {
            ImageChange::Remove { tenant, id } => {
                return self.get(*tenant, *id).map(drop).ok_or(ImageRefusal::Missing);
            }
            ImageChange::Add {
                tenant,
                id,
                image,
                bytes_max,
            } => (*tenant, *id, image, *bytes_max),
        };
        if self.get(tenant, id).is_some() {
            return Ok(());
        }
        if !is_valid_name(&image.name) {
            return Err(ImageRefusal::InvalidName);
        }
        if !(1..=IMAGE_BYTES_MAX).contains(&image.size) {
            return Err(ImageRefusal::InvalidSize);
        }
        if self.by_id.len() >= IMAGES_MAX {
            return Err(ImageRefusal::TooMany);
        }
        let mut files = self.files();
        if files.insert(id, image.size).is_some() {
            return Ok(());
        }
        let sum = files.values().sum();
        if sum > bytes_max {
            Err(ImageRefusal::TotalTooLarge { sum, max: bytes_max })
        } else {
            Ok(())
        }
    }

    /// Applies a change. A no-op counts as accepted.
    ///
    /// # Errors
    /// Returns the reason for the rejection; the state is unchanged.
    pub fn apply(&mut self, change: ImageChange) -> Result<(), ImageRefusal> {
        self.validate(&change)?;
        match change {
            ImageChange::Add { tenant, id, image, .. } => {
                let is_of_run = |image: &Image| run_of_author(&image.added_by).is_some();
                if self
                    .get(tenant, id)
                    .is_some_and(|known| !is_of_run(known) || is_of_run(&image))
                {
                    return Ok(());
                }
                self.by_id.insert((tenant, id), image);
            }
            ImageChange::Remove { tenant, id } => drop(self.by_id.remove(&(tenant, id))),
        }
        self.version += 1;
        Ok(())
    }
}

impl ImageChange {
    pub fn key(&self) -> (TenantId, ImageId) {
        match self {
            Self::Add { tenant, id, .. } | Self::Remove { tenant, id } => (*tenant, *id),
        }
    }
}

pub fn is_valid_name(text: &str) -> bool {
    let chars = text.chars().count();
    (1..=NAME_CHARS_MAX).contains(&chars) && !text.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: TenantId = TenantId(1);
    const B: TenantId = TenantId(2);

    fn id(byte: u8) -> ImageId {
        ImageId([byte; 32])
    }

    fn add(tenant: TenantId, id: ImageId, size: u64) -> ImageChange {
        ImageChange::Add {
            tenant,
            id,
            image: Image {
                name: "pump 2.4.1".into(),
                size,
                added: Timestamp(7),
                added_by: "config".into(),
            },
            bytes_max: 100,
        }
    }

    #[test]
    fn an_image_belongs_to_a_run_until_an_operator_uploads_it() {
        let (run, other) = ("t test-run/a", "t test-run/b");
        for (authors, expected) in [
            ([run, "t"], "t"),
            (["t", run], "t"),
            ([run, other], run),
            (["t", "u"], "t"),
        ] {
            let mut images = ImageRegistry::default();
            for author in authors {
                let mut change = add(A, id(1), 60);
                if let ImageChange::Add { image, .. } = &mut change {
                    image.added_by = author.to_owned();
                }
                images.apply(change).unwrap();
            }
            assert_eq!(images.get(A, id(1)).unwrap().added_by, expected, "{authors:?}");
        }
    }

    #[test]
    fn shared_image_counts_once() {
        let mut images = ImageRegistry::default();
        images.apply(add(A, id(1), 60)).unwrap();
        images.apply(add(B, id(1), 60)).unwrap();
        assert_eq!(images.files(), BTreeMap::from([(id(1), 60)]));
        assert_eq!(
            images.validate(&add(A, id(2), 41)),
            Err(ImageRefusal::TotalTooLarge { sum: 101, max: 100 })
        );
        images.apply(add(A, id(2), 40)).unwrap();
        let version = images.version;
        images.apply(add(A, id(2), 40)).expect("repeated");
        assert_eq!(images.version, version);
        let remove = ImageChange::Remove { tenant: A, id: id(1) };
        images.apply(remove.clone()).unwrap();
        assert_eq!(images.apply(remove), Err(ImageRefusal::Missing));
        assert_eq!(images.owners(id(1)).collect::<Vec<_>>(), [B]);
        assert_eq!(images.for_tenant(A).map(|(id, _)| id).collect::<Vec<_>>(), [id(2)]);
    }

    #[test]
    fn invalid_image_is_rejected() {
        let named = |name: &str| match add(A, id(1), 1) {
            ImageChange::Add { image, .. } => ImageChange::Add {
                tenant: A,
                id: id(1),
                image: Image {
                    name: name.to_owned(),
                    ..image
                },
                bytes_max: 100,
            },
            other => other,
        };
        let images = ImageRegistry::default();
        let long = "ä".repeat(NAME_CHARS_MAX);
        assert_eq!(images.validate(&named(&long)), Ok(()));
        for name in ["", "a\nb", &format!("{long}x")] {
            assert_eq!(
                images.validate(&named(name)),
                Err(ImageRefusal::InvalidName),
                "{name:?}"
            );
        }
        for size in [0, IMAGE_BYTES_MAX + 1] {
            assert_eq!(images.validate(&add(A, id(1), size)), Err(ImageRefusal::InvalidSize));
        }
    }
}
