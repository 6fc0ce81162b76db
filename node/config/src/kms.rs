//! The `[security.kms]` section: the service that decrypts the root keys.

use std::path::{Path, PathBuf};

use actors::wire::text::quoted;
use node_auth::https::service_url;
use node_auth::keys::{CommandKms, Kms, TransitKms};
use toml_edit::{value, Array, Table};

use crate::reader::ConfigReader;

const SECTION: &str = "security.kms";

pub(crate) fn read(reader: &mut ConfigReader<'_>, directory: &Path) -> Option<Kms> {
    // Absolute, because a restore copies the section into another directory.
    let path = |name: String| std::path::absolute(directory.join(&name)).unwrap_or_else(|_| name.into());
    let [provider, url, key, namespace, token_file, ca_file] =
        ["provider", "url", "key", "namespace", "token_file", "ca_file"]
            .map(|name| reader.optional_text(SECTION, name));
    let mount = reader.text_or(SECTION, "mount", "transit").trim_matches('/').to_owned();
    let mut command = reader.texts(SECTION, "command").into_iter();
    match provider.as_deref() {
        Some("transit" | "vault" | "openbao") => {
            for (name, value) in [("url", &url), ("key", &key), ("token_file", &token_file)] {
                if value.is_none() {
                    reader.missing(SECTION, name);
                }
            }
            let url = service_url(&url?)
                .map_err(|reason| reader.reject(SECTION, "url", reason))
                .ok()?;
            let (token_file, ca_file) = (path(token_file?), ca_file.map(path));
            return Some(Kms::Transit(Box::new(TransitKms {
                url,
                mount,
                key: key?,
                namespace,
                token_file,
                ca_file,
            })));
        }
        Some("command") => match command.next() {
            Some(name) => {
                let program = if name.contains('/') {
                    path(name)
                } else {
                    PathBuf::from(name)
                };
                return Some(Kms::Command(CommandKms {
                    program,
                    arguments: command.collect(),
                }));
            }
            None => reader.missing(SECTION, "command"),
        },
        Some(other) => reader.reject(
            SECTION,
            "provider",
            format!("{} is unknown; use \"transit\" or \"command\"", quoted(other)),
        ),
        None if url.is_some() || key.is_some() || command.len() > 0 => reader.missing(SECTION, "provider"),
        None => {}
    }
    None
}

/// The section as text, for a generated configuration.
pub fn to_toml(kms: &Kms) -> String {
    let text = |path: &PathBuf| path.display().to_string();
    let mut table = Table::new();
    table["provider"] = value(kms.provider());
    match kms {
        Kms::Transit(transit) => {
            let keys = [
                ("url", Some(transit.url.to_string())),
                ("mount", Some(transit.mount.clone())),
                ("key", Some(transit.key.clone())),
                ("namespace", transit.namespace.clone()),
                ("token_file", Some(text(&transit.token_file))),
                ("ca_file", transit.ca_file.as_ref().map(text)),
            ];
            table.extend(keys.into_iter().filter_map(|(key, text)| Some((key, value(text?)))));
        }
        Kms::Command(command) => {
            table["command"] = value(Array::from_iter(
                [text(&command.program)].iter().chain(&command.arguments),
            ));
        }
    }
    format!("\n[{SECTION}]\n{table}")
}
