//! The keys `storage.encryption` and `backup.encryption`.

use cluster::data_keys::EncryptionMode;
use node_auth::identity::SecurityMode;

use crate::reader::ConfigReader;
use crate::{NodeConfig, ValueSource};

impl NodeConfig {
    pub fn storage_encryption(&self) -> EncryptionMode {
        match self.storage.encryption {
            Some(true) => EncryptionMode::On,
            Some(false) => EncryptionMode::Off,
            None if self.security.mode == SecurityMode::Production && self.security.keyring.is_some() => {
                EncryptionMode::OnIfNew
            }
            None => EncryptionMode::Unchanged,
        }
    }
}

pub fn check(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    let has_root_key = ["root_key", "root_key_file"]
        .iter()
        .any(|name| reader.source("security", name) != ValueSource::Unset);
    for (section, value) in [
        ("storage", config.storage.encryption),
        ("backup", config.backup.encryption),
    ] {
        if value == Some(true) && !has_root_key {
            reader.reject(section, "encryption", "requires a root key; set security.root_key_file");
        }
    }
    let Some(keyring) = &config.security.keyring else {
        return;
    };
    if keyring.kms_wrapped_count() > 0 && reader.source("security.kms", "provider") == ValueSource::Unset {
        reader.reject(
            "security",
            "root_key_file",
            "contains a key that a KMS has wrapped; configure [security.kms]",
        );
    }
    if config.security.kms.is_some() && keyring.kms_wrapped_count() < keyring.ids().len() {
        reader.warn(
            "security",
            "root_key_file",
            "contains an unencrypted key; run `holdfast root-key wrap`",
        );
    }
}
