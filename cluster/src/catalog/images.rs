//! Which images of firmware there are: whose, how large, and what people call them.
//!
//! A document of its own beside the catalog. The bytes lie in files of every node ([`crate::images`]), which are
//! fetched and deleted as this document says.

use std::collections::BTreeMap;

use actors::id::{ImageId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Images of all tenants together.
pub const IMAGES_MAX: usize = 1_000;
/// Bytes of one image.
pub const IMAGE_BYTES_MAX: u64 = 2 << 30;
/// Characters of a name.
pub const NAME_CHARS_MAX: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRegistry {
    /// Raised by every change.
    pub version: u64,
    pub by_id: BTreeMap<(TenantId, ImageId), Image>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// What people call it.
    pub name: String,
    /// Bytes.
    pub size: u64,
    pub added: Timestamp,
    /// Id of who added it.
    pub added_by: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageChange {
    /// Of an image that the tenant has already, it changes nothing.
    Add {
        tenant: TenantId,
        id: ImageId,
        image: Image,
        /// Bytes that all images together may have.
        bytes_max: u64,
    },
    Remove {
        tenant: TenantId,
        id: ImageId,
    },
}

/// Why there cannot be another image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageRefusal {
    #[error("there are {IMAGES_MAX} images already; remove some")]
    TooMany,
    #[error("the images would have {sum} bytes together, and artifacts.bytes_max allows {max}; remove some")]
    TotalTooLarge { sum: u64, max: u64 },
    #[error("a name has 1 to {NAME_CHARS_MAX} characters, none of them a control character")]
    InvalidName,
    #[error("an image has 1 to {IMAGE_BYTES_MAX} bytes")]
    InvalidSize,
    #[error("the tenant has no such image")]
    Missing,
}

impl ImageRegistry {
    pub fn get(&self, tenant: TenantId, id: ImageId) -> Option<&Image> {
        self.by_id.get(&(tenant, id))
    }

    /// Those of one tenant, in the order of their ids.
    pub fn for_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (ImageId, &Image)> {
        let own = self.by_id.iter().filter(move |((owner, _), _)| *owner == tenant);
        own.map(|((_, id), image)| (*id, image))
    }

    /// Who has it.
    pub fn owners(&self, id: ImageId) -> impl Iterator<Item = TenantId> + '_ {
        let known = self.by_id.keys().filter(move |(_, known)| *known == id);
        known.map(|(tenant, _)| *tenant)
    }

    /// Every file there has to be, and its bytes: what several tenants have is there once.
    pub fn files(&self) -> BTreeMap<ImageId, u64> {
        let files = self.by_id.iter().map(|((_, id), image)| (*id, image.size));
        files.collect()
    }

    /// # Errors
    /// The change is refused.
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
        match sum > bytes_max {
            true => Err(ImageRefusal::TotalTooLarge { sum, max: bytes_max }),
            false => Ok(()),
        }
    }

    /// A change that does nothing is no refusal.
    ///
    /// # Errors
    /// It is refused, and changes nothing.
    pub fn apply(&mut self, change: ImageChange) -> Result<(), ImageRefusal> {
        self.validate(&change)?;
        match change {
            ImageChange::Add { tenant, id, .. } if self.get(tenant, id).is_some() => return Ok(()),
            ImageChange::Add { tenant, id, image, .. } => drop(self.by_id.insert((tenant, id), image)),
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
