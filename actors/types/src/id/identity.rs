//! Identities that are stored like devices: modules and individual enrollments (`docs/internals/adr/0101`), which
//! require [`crate::level::Level::SECURITY`], and the aliases of logins (`docs/internals/adr/0156`). Their ids contain
//! a slash, which no device id does.

use super::{DeviceId, DeviceKey, InvalidDeviceId};

const MODULE_INFIX: &str = "/modules/";
const ENROLLMENT_PREFIX: char = '/';
/// The start of the id of every alias.
pub const LOGIN_PREFIX: &str = "/login/";
/// Maximum combined length of the ids of a module and its device.
pub const MODULE_IDS_LEN_MAX: usize = 240;
pub const MODULES_PER_DEVICE_MAX: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityKind {
    Device,
    /// `DEVICE/modules/MODULE`
    Module,
    /// `/REGISTRATION`
    Enrollment,
    /// `/login/HASH`. Requires [`crate::level::Level::PROFILES`].
    Login,
}

impl IdentityKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Device => "device",
            Self::Module => "module",
            Self::Enrollment => "enrollment",
            Self::Login => "login",
        }
    }
}

impl DeviceId {
    /// Parses the id of a device or a module.
    pub fn parse_with_module(text: &str) -> Result<Self, InvalidDeviceId> {
        Self::parse(text).or_else(|error| {
            let (device, module) = text.split_once(MODULE_INFIX).ok_or(error)?;
            Self::parse(device)?.with_module(module)
        })
    }

    /// Parses an id of any kind. Not for the input of clients.
    pub fn parse_stored(text: &str) -> Result<Self, InvalidDeviceId> {
        if let Some(hash) = text.strip_prefix(LOGIN_PREFIX) {
            return Self::parse(hash).map(|_| Self(text.into()));
        }
        text.strip_prefix(ENROLLMENT_PREFIX)
            .map_or_else(|| Self::parse_with_module(text), Self::of_enrollment)
    }

    pub fn of_enrollment(registration: &str) -> Result<Self, InvalidDeviceId> {
        Self::parse(registration).map(|id| Self(format!("{ENROLLMENT_PREFIX}{id}").into()))
    }

    pub fn of_login(hash: &[u8; 32]) -> Self {
        let digits: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        Self(format!("{LOGIN_PREFIX}{digits}").into())
    }

    pub fn with_module(&self, module: &str) -> Result<Self, InvalidDeviceId> {
        if self.owner().len() + module.len() > MODULE_IDS_LEN_MAX {
            return Err(InvalidDeviceId::ModuleTooLong);
        }
        Self::parse(module).map(|module| Self(format!("{}{module}", self.module_prefix()).into()))
    }

    /// The start of the ids of this device's modules.
    pub fn module_prefix(&self) -> String {
        format!("{}{MODULE_INFIX}", self.owner())
    }

    pub fn kind(&self) -> IdentityKind {
        match self.0.find('/') {
            None => IdentityKind::Device,
            Some(0) if self.is_login() => IdentityKind::Login,
            Some(0) => IdentityKind::Enrollment,
            Some(_) => IdentityKind::Module,
        }
    }

    pub fn is_device(&self) -> bool {
        self.kind() == IdentityKind::Device
    }

    pub fn is_enrollment(&self) -> bool {
        self.kind() == IdentityKind::Enrollment
    }

    pub fn is_login(&self) -> bool {
        self.0.starts_with(LOGIN_PREFIX)
    }

    /// Whether it is an enrollment or an alias, which rules and consumers never see.
    #[inline]
    pub fn is_internal(&self) -> bool {
        self.0.starts_with(ENROLLMENT_PREFIX)
    }

    /// The device id, the registration id or the rest of an alias's id. It determines the shard.
    pub fn owner(&self) -> &str {
        match self.0.split_once('/') {
            None => &self.0,
            Some(("", registration)) => registration,
            Some((device, _)) => device,
        }
    }

    pub fn module(&self) -> Option<&str> {
        self.0[self.0.find('/')?..].strip_prefix(MODULE_INFIX)
    }
}

impl DeviceKey {
    /// The device of a module.
    pub fn parent(&self) -> Option<Self> {
        self.device
            .module()
            .map(|_| Self::new(self.tenant, DeviceId(self.device.owner().into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ShardMap, TenantId};

    #[test]
    fn identities_are_stored_on_the_shard_of_their_device() {
        let shard =
            |id| ShardMap::new(1024).shard_of(&DeviceKey::new(TenantId::DEFAULT, DeviceId::parse_stored(id).unwrap()));
        assert_eq!([shard("lamp/modules/m"), shard("/lamp")], [shard("lamp"); 2]);
    }

    #[test]
    fn clients_cannot_name_enrollments_or_nested_modules() {
        for id in [
            "/lamp",
            "a/b",
            "/modules/m",
            "a/modules/",
            "a/modules/m/modules/n",
            "/a/modules/m",
        ] {
            assert!(DeviceId::parse_with_module(id).is_err(), "{id}");
        }
    }
}
