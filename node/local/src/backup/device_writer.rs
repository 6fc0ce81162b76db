//! Restores one device from a backup into the running cluster. It uses the API, so every write is audited.
//!
//! A deleted device gets its registration and credentials back. An existing device keeps its current ones, because its
//! keys may have been rotated deliberately. Settings that configurations currently manage are not changed.

use std::future::Future;
use std::time::Duration;

use actors::device::jobs::ManagedPath;
use actors::device::{
    DeviceCredentials, DeviceRegistration, DeviceState, KeyOwner, KeyProtection, Login, RegistrationStatus, TwinSection,
};
use actors::id::DeviceKey;
use base64::Engine as _;
use node_api::client::{ApiClient, ClientError};
use node_api::configurations::SettingView;
use node_api::credentials::CredentialsBody;
use node_api::devices::DeviceUpdateBody;
use node_command::failure::{CliError, Exit};
use serde_json::{json, Value};

/// Backoff before retrying a request when the cluster is overloaded or has no leader. All requests are idempotent.
const RETRY_DELAYS: [Duration; 3] = [
    Duration::from_millis(250),
    Duration::from_secs(1),
    Duration::from_secs(3),
];

/// The result for one device.
#[derive(Default)]
pub struct DeviceRestoreOutcome {
    /// The parts that were written.
    pub restored: Vec<&'static str>,
    /// Paths of `desired` that differ from the backup because a configuration manages them.
    pub managed_paths: Vec<String>,
    /// The first step that failed.
    pub failure: Option<CliError>,
}

impl DeviceRestoreOutcome {
    pub fn failed(failure: CliError) -> Self {
        Self {
            failure: Some(failure),
            ..Self::default()
        }
    }

    pub fn managed_remark(&self) -> Option<String> {
        (!self.managed_paths.is_empty()).then(|| {
            format!(
                "not restored because configurations manage them: {:?}",
                self.managed_paths
            )
        })
    }

    fn record<T>(&mut self, part: &'static str, result: Result<T, CliError>) {
        match result {
            Ok(_) => self.restored.push(part),
            Err(failure) => self.failure = self.failure.take().or(Some(failure)),
        }
    }
}

struct DeviceApi<'a> {
    cluster: &'a ApiClient,
    id: &'a str,
}

/// `keys` unwraps the device's keys.
pub async fn write(
    cluster: &ApiClient,
    key: &DeviceKey,
    state: &DeviceState,
    keys: Result<KeyProtection, CliError>,
) -> DeviceRestoreOutcome {
    let id = key.device.as_str();
    let (api, mut outcome) = (DeviceApi { cluster, id }, DeviceRestoreOutcome::default());
    if let Some(registration) = &state.registration {
        match api.register(key, registration, keys).await {
            Ok(true) => {
                outcome.restored.extend(["registration", "credentials"]);
                // Separately, because another device may have taken the login.
                if let Some(patch) = registration.login().map(login_patch) {
                    let written = with_retry(|| cluster.update_device(id, &patch, None)).await;
                    outcome.record("login", written.map_err(CliError::from));
                }
            }
            Ok(false) => {}
            Err(failure) => return DeviceRestoreOutcome::failed(failure),
        }
    }
    // Tags first: they decide which configurations apply.
    let tags = document(state, TwinSection::Tags);
    let written = with_retry(|| cluster.put_tags(id, &tags)).await;
    outcome.record("tags", written.map_err(CliError::from));
    let desired = api
        .put_desired(state)
        .await
        .map(|managed_paths| outcome.managed_paths = managed_paths);
    outcome.record("desired", desired);
    outcome
}

impl DeviceApi<'_> {
    /// Returns whether the device had to be registered. It stays disabled until it has its credentials, so no client can
    /// connect without them, and a repeated command recognises and completes an interrupted registration.
    async fn register(
        &self,
        key: &DeviceKey,
        registration: &DeviceRegistration,
        keys: Result<KeyProtection, CliError>,
    ) -> Result<bool, CliError> {
        match with_retry(|| self.cluster.device(self.id)).await {
            Ok(response) => {
                let device = response.body;
                let is_recreated = device.created_at != node_base::rfc3339::text(registration.created_at);
                if !(is_recreated && device.status == RegistrationStatus::Disabled && device.credentials == "none") {
                    return Ok(false);
                }
            }
            Err(error) if error.status() == Some(404) => {}
            Err(error) => return Err(error.into()),
        }
        let credentials = credentials_body(registration.credentials.as_deref(), key, keys?)?;
        let profile = registration.assignment.as_ref().and_then(|it| it.profile.as_deref());
        let with_status = |status| DeviceUpdateBody {
            status: Some(status),
            gateway: Some(registration.gateway.clone()),
            profile: profile.map(|name| Some(name.to_owned())),
            ..DeviceUpdateBody::default()
        };
        let (disabled, restored) = (
            with_status(RegistrationStatus::Disabled),
            with_status(registration.status),
        );
        with_retry(|| self.cluster.put_device(self.id, &disabled)).await?;
        with_retry(|| self.cluster.put_device_credentials(self.id, &credentials)).await?;
        with_retry(|| self.cluster.put_device(self.id, &restored)).await?;
        Ok(true)
    }

    /// Writes the desired properties and returns the paths that configurations prevented from being restored.
    async fn put_desired(&self, state: &DeviceState) -> Result<Vec<String>, CliError> {
        let explained = with_retry(|| self.cluster.explain_configurations(self.id)).await?;
        let merged = merge(
            document(state, TwinSection::Desired),
            &state.executions().held,
            &explained.body.settings,
        );
        with_retry(|| self.cluster.put_desired(self.id, &merged.desired, merged.overrides)).await?;
        Ok(merged.managed_paths)
    }
}

fn login_patch(login: &Login) -> DeviceUpdateBody {
    DeviceUpdateBody {
        login: login.as_name().map(|name| Some(name.to_owned())),
        login_token_hash: login.is_token().then(|| login.digest().0.to_vec()),
        ..DeviceUpdateBody::default()
    }
}

/// Repeats a request while no node responds, or the cluster is overloaded or has no leader.
async fn with_retry<T, F>(request: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    for delay in RETRY_DELAYS {
        match request().await {
            Err(error) if matches!(error.status(), None | Some(429 | 503 | 504)) => tokio::time::sleep(delay).await,
            result => return result,
        }
    }
    request().await
}

fn document(state: &DeviceState, section: TwinSection) -> Value {
    let json = state.twin.section(section).json.as_deref().unwrap_or("{}");
    serde_json::from_str(json).unwrap_or_else(|_| json!({}))
}

struct MergedDesired {
    desired: Value,
    /// The write sets or removes an operator's override of a configuration.
    overrides: bool,
    managed_paths: Vec<String>,
}

/// Returns the backup's `desired` with the values that configurations set at backup time replaced by those they set
/// now. Overrides in the backup are restored and later ones are removed.
fn merge(backup: Value, at_backup: &[ManagedPath], current: &[SettingView]) -> MergedDesired {
    let mut merged = MergedDesired {
        desired: backup.clone(),
        overrides: false,
        managed_paths: Vec::new(),
    };
    for managed in at_backup.iter().filter(|managed| !managed.overridden) {
        remove(&mut merged.desired, &managed.path);
    }
    for setting in current {
        let path: Vec<String> = setting.path.split('.').map(str::to_owned).collect();
        if at_backup
            .iter()
            .any(|managed| managed.overridden && managed.path == path)
        {
            merged.overrides = true;
        } else if setting.overridden {
            merged.overrides = true;
            remove(&mut merged.desired, &path);
        } else {
            if path.iter().try_fold(&backup, |value, step| value.get(step)) != Some(&setting.value) {
                merged.managed_paths.push(setting.path.clone());
            }
            insert(&mut merged.desired, &path, setting.value.clone());
        }
    }
    merged
}

/// Removes a path, and any objects that become empty.
fn remove(document: &mut Value, path: &[String]) {
    let (Some(object), Some((first, tail))) = (document.as_object_mut(), path.split_first()) else {
        return;
    };
    let Some(inner) = object.get_mut(first) else { return };
    remove(inner, tail);
    if tail.is_empty() || inner.as_object().is_some_and(serde_json::Map::is_empty) {
        object.remove(first);
    }
}

fn insert(document: &mut Value, path: &[String], value: Value) {
    let slot = path.iter().fold(document, |slot, step| {
        if !slot.is_object() {
            *slot = json!({});
        }
        &mut slot[step]
    });
    *slot = value;
}

/// The body of `PUT …/credentials`.
fn credentials_body(
    credentials: Option<&DeviceCredentials>,
    device: &DeviceKey,
    care: KeyProtection,
) -> Result<CredentialsBody, CliError> {
    let Some(credentials) = credentials else {
        return Ok(CredentialsBody::None {});
    };
    let plain = credentials.map_keys(|key| care.to_plaintext(key, &KeyOwner::Device(device)));
    let plain = plain.map_err(|refusal| {
        CliError::new(
            Exit::BadInput,
            "failed to decrypt the device's keys; nothing was written",
        )
        .because(refusal)
        .advise("pass the cluster's root key with --root-key-file FILE, or a node's configuration with --config FILE")
    })?;
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let base64 = |bytes: &[u8]| base64::engine::general_purpose::STANDARD.encode(bytes);
    Ok(match plain {
        DeviceCredentials::Keys { primary, secondary } => CredentialsBody::Keys {
            primary_key: Some(base64(&primary.0)),
            secondary_key: Some(base64(&secondary.0)),
        },
        DeviceCredentials::Thumbprints { primary, secondary } => CredentialsBody::Thumbprints {
            primary_thumbprint: primary.map(|thumbprint| hex(&thumbprint.0)),
            secondary_thumbprint: secondary.map(|thumbprint| hex(&thumbprint.0)),
        },
        DeviceCredentials::Issued(issued) => CredentialsBody::Issued {
            certificates: issued
                .certificates
                .iter()
                .map(|it| node_api::credentials::IssuedCertificateView {
                    thumbprint: hex(&it.sha256),
                    expires_at: node_base::rfc3339::text(it.expires_at),
                })
                .collect(),
        },
        DeviceCredentials::Authority => CredentialsBody::Authority {},
        DeviceCredentials::Password(secret) => CredentialsBody::Password {
            password: None,
            password_hash: actors::device::PasswordHash::from_secret(&secret)
                .ok()
                .map(|hash| hash.to_text()),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn managed(path: &str, overridden: bool) -> ManagedPath {
        ManagedPath {
            path: path.split('.').map(str::to_owned).collect(),
            configuration: "north".to_owned(),
            overridden,
        }
    }

    fn setting(path: &str, value: Value, overridden: bool) -> SettingView {
        let path = path.to_owned();
        SettingView {
            path,
            value,
            from: "north".to_owned(),
            priority: 0,
            over: Vec::new(),
            overridden,
        }
    }

    #[test]
    fn configurations_keep_their_settings_and_the_rest_is_restored() {
        let backup = json!({ "mode": "eco", "fan": { "speed": 1 }, "led": 3, "calibration": 17 });
        let at_backup = [managed("mode", false), managed("fan.speed", false)];
        let current = [
            setting("mode", json!("boost"), false),
            setting("led.on", json!(true), false),
        ];
        let merged = merge(backup, &at_backup, &current);
        assert_eq!(
            merged.desired,
            json!({ "mode": "boost", "led": { "on": true }, "calibration": 17 })
        );
        assert_eq!(
            (merged.managed_paths, merged.overrides),
            (vec!["mode".to_owned(), "led.on".to_owned()], false)
        );
    }

    #[test]
    fn overrides_match_the_backup() {
        let current = [setting("mode", json!("boost"), false), setting("rate", json!(9), true)];
        let at_backup = [managed("mode", true), managed("rate", false)];
        let merged = merge(json!({ "mode": "manual", "rate": 1 }), &at_backup, &current);
        assert_eq!((merged.desired, merged.overrides), (json!({ "mode": "manual" }), true));
    }
}
