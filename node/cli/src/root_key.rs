//! `holdfast root-key …`: stores the root keys of a node encrypted by a KMS.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{fchown, MetadataExt};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use node_auth::keys::{Keyring, Kms};
use node_local::environment::bad_config;
use node_local::root_key::{kms_failure, read_keyring, unlock};
use node_local::systemd;
use serde_json::json;

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Subcommand, Clone, Debug)]
pub enum RootKeyCommand {
    /// Encrypt the keys in the root key file with the KMS
    #[command(after_help = "Example:\n  holdfast root-key wrap --config /etc/holdfast/node.toml")]
    Wrap(RootKeyArgs),
    /// Encrypt the keys again, after the KMS key was rotated
    #[command(after_help = "Example:\n  holdfast root-key rewrap --config /etc/holdfast/node.toml")]
    Rewrap(RootKeyArgs),
    /// Store the keys unencrypted again, to change or stop using the KMS
    #[command(after_help = "Example:\n  holdfast root-key unwrap --config /etc/holdfast/node.toml")]
    Unwrap(RootKeyArgs),
    /// List the root keys, and check that the KMS decrypts them
    #[command(after_help = "Example:\n  holdfast root-key status --config /etc/holdfast/node.toml")]
    Status(RootKeyArgs),
}

#[derive(Args, Clone, Debug)]
pub struct RootKeyArgs {
    /// Node configuration with security.root_key_file and [security.kms]
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/node.toml", value_parser = value_parsers::path())]
    config: PathBuf,
}

pub async fn run(command: RootKeyCommand, output: OutputMode) -> Result<(), CliError> {
    use RootKeyCommand::{Rewrap, Status, Unwrap, Wrap};
    let (Wrap(args) | Rewrap(args) | Unwrap(args) | Status(args)) = &command;
    let config = systemd::load_config(&args.config).map_err(bad_config)?;
    let lacks = |key| {
        CliError::new(Exit::BadInput, format!("{} has no {key}", args.config.display()))
            .advise("see docs/security/encryption.md")
    };
    let (security, kms) = (&config.security, config.security.kms.as_ref());
    let keyring = security
        .keyring
        .as_ref()
        .ok_or_else(|| lacks("security.root_key_file"))?;
    let unlocked = unlock(keyring, Some(&config)).await;
    let target = match command {
        Status(_) => {
            print(keyring, kms, unlocked.is_ok(), output);
            return unlocked;
        }
        Wrap(_) | Rewrap(_) => Some(kms.ok_or_else(|| lacks("[security.kms]"))?),
        Unwrap(_) => None,
    };
    unlocked?;
    let file = security
        .root_key_file
        .as_ref()
        .ok_or_else(|| lacks("security.root_key_file"))?;
    let text = keyring.export(target).await.map_err(kms_failure)?;
    replace(file, &text).map_err(|error| CliError::disk(format!("failed to write {}", file.display()), &error))?;
    print(&read_keyring(file)?, kms, true, output);
    Ok(())
}

/// Atomic. Keeps the owner and the mode, so that the node can still read a file that root has replaced.
fn replace(file: &Path, text: &str) -> io::Result<()> {
    let file = file.canonicalize()?;
    let (dir, old) = (file.parent().unwrap_or(Path::new("/")), file.metadata()?);
    let mut new = tempfile::NamedTempFile::new_in(dir)?;
    fchown(new.as_file(), Some(old.uid()), Some(old.gid()))?;
    new.as_file().set_permissions(old.permissions())?;
    new.write_all(text.as_bytes())?;
    new.as_file().sync_all()?;
    new.persist(&file)?;
    fs::File::open(dir)?.sync_all()
}

fn print(keyring: &Keyring, kms: Option<&Kms>, is_usable: bool, output: OutputMode) {
    let keys = keyring
        .ids()
        .into_iter()
        .enumerate()
        .map(|(line, id)| (id.to_string(), line == 0, keyring.is_kms_wrapped(id)));
    if output == OutputMode::Json {
        let keys: Vec<_> = keys
            .map(|(id, active, wrapped)| json!({ "id": id, "active": active, "wrapped": wrapped }))
            .collect();
        return output::json(&json!({ "provider": kms.map(Kms::provider), "usable": is_usable, "keys": keys }));
    }
    let rows = keys.map(|(id, active, wrapped)| {
        let stored = kms.filter(|_| wrapped).map_or("unencrypted".to_owned(), |kms| {
            format!("wrapped by the KMS ({})", kms.provider())
        });
        vec![
            id,
            if active { "encrypts and decrypts" } else { "decrypts" }.to_owned(),
            stored,
        ]
    });
    output::table(&["root key", "use", "stored"], rows.collect());
}
