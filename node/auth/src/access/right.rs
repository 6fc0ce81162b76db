//! Maps the rights of Azure IoT Hub shared access policies to Holdfast permissions.

use crate::identity::policy::DEVICE_CONNECT;

use super::permission::{Permission, Permissions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Read device registrations, without keys.
    RegistryRead,
    /// Read, create, update and delete devices and their keys.
    RegistryReadWrite,
    /// Application access to twins, methods and messages.
    ServiceConnect,
    /// Lets devices that use key authentication connect with the policy's key instead of their own.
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

    /// Also accepts `RegistryWrite`, the Azure CLI's name for `RegistryReadWrite`.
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

    /// Rights of the default policies of an Azure IoT Hub.
    pub fn for_default_policy(policy: &str) -> Option<&'static [Right]> {
        Some(match policy {
            "iothubowner" => &Self::ALL,
            "service" => &[Right::ServiceConnect],
            "device" => &[Right::DeviceConnect],
            "registryRead" => &[Right::RegistryRead],
            "registryReadWrite" | "provisioningserviceowner" => &[Right::RegistryReadWrite],
            _ => return None,
        })
    }
}

/// Union of the permissions of `rights`. Unknown rights grant nothing.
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

    /// No right grants cluster-wide permissions or access to tokens.
    #[test]
    fn rights_grant_only_device_permissions() {
        for right in Right::ALL {
            let permitted = right.permissions();
            assert!(permitted.without(permitted.tenant_scoped()).is_empty(), "{right:?}");
            assert!(!permitted.has(Permission::TokensRead) && !permitted.has(Permission::TokensWrite));
            assert_eq!(Right::parse(right.name()), Some(right));
        }
    }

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
            assert!(text.contains(&row), "docs/reference/access.md is missing the row {row}");
        }
    }
}
