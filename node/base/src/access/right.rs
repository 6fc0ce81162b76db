//! The rights of shared access policies, in the words of Azure's IoT Hub, and what each permits here.

use crate::identity::policy::DEVICE_CONNECT;

use super::permission::{Permission, Permissions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Devices as they are registered, without their keys.
    RegistryRead,
    /// Devices and their keys: read, create, change, delete.
    RegistryReadWrite,
    /// What back ends do with devices: twins, methods, messages.
    ServiceConnect,
    /// Speaks for devices that have keys: they connect by a key of the policy in the place of their own.
    DeviceConnect,
}

impl Right {
    pub const ALL: [Right; 4] = [
        Right::RegistryRead,
        Right::RegistryReadWrite,
        Right::ServiceConnect,
        Right::DeviceConnect,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Right::RegistryRead => "RegistryRead",
            Right::RegistryReadWrite => "RegistryReadWrite",
            Right::ServiceConnect => "ServiceConnect",
            Right::DeviceConnect => DEVICE_CONNECT,
        }
    }

    /// `RegistryWrite` is what Azure's own command line calls the second one.
    pub fn parse(name: &str) -> Option<Self> {
        let name = if name == "RegistryWrite" {
            "RegistryReadWrite"
        } else {
            name
        };
        Self::ALL.into_iter().find(|right| right.name() == name)
    }

    pub fn permissions(self) -> Permissions {
        use Permission::*;
        Permissions::of(match self {
            Right::RegistryRead => &[DevicesRead],
            Right::RegistryReadWrite => &[DevicesRead, DevicesWrite, CredentialsManage],
            Right::ServiceConnect => &[DevicesRead, TwinsWrite, MessagesWrite, MethodsInvoke],
            Right::DeviceConnect => &[],
        })
    }

    /// Those of the policies that each hub of Azure's begins with.
    pub fn for_default_policy(policy: &str) -> Option<&'static [Right]> {
        Some(match policy {
            "iothubowner" => &Self::ALL,
            "service" => &[Right::ServiceConnect],
            "device" => &[Right::DeviceConnect],
            "registryRead" => &[Right::RegistryRead],
            "registryReadWrite" => &[Right::RegistryReadWrite],
            _ => return None,
        })
    }
}

/// What these rights permit together; words that are not known here permit nothing.
pub fn permitted(rights: &[String]) -> Permissions {
    let known = rights.iter().filter_map(|name| Right::parse(name));
    known.fold(Permissions::NONE, |all, right| all.with(right.permissions()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_rights_grant_nothing() {
        for word in ["", "registryread", "Owner", "devices:read"] {
            assert!(permitted(&[word.to_owned()]).is_empty(), "{word}");
        }
    }

    /// No right is about what all tenants share, nor hands out rights.
    #[test]
    fn rights_grant_only_device_permissions() {
        for right in Right::ALL {
            let permitted = right.permissions();
            assert!(permitted.without(permitted.tenant_scoped()).is_empty(), "{right:?}");
            assert!(!permitted.has(Permission::TokensRead) && !permitted.has(Permission::TokensWrite));
            assert_eq!(Right::parse(right.name()), Some(right));
        }
    }

    /// The table in the documentation is this one.
    #[test]
    fn documented_table_matches_code() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/access.md");
        let text = std::fs::read_to_string(path).unwrap();
        for right in Right::ALL {
            let names = right.permissions().names();
            let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
            let names = if names.is_empty() {
                "nothing".to_owned()
            } else {
                names.join(", ")
            };
            let row = format!("| `{}` | {names} |", right.name());
            assert!(text.contains(&row), "docs/reference/access.md lacks {row}");
        }
    }
}
