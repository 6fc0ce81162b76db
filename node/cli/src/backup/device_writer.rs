//! Writes one device of a backup into the running cluster, through the API and therefore into the audit log.
//!
//! A deleted device gets its registration and credentials again. An existing one keeps them: its keys may have been
//! replaced for a reason. Standing configurations keep the settings that they manage today.

use std::time::Duration;

use actors::device::jobs::Held;
use actors::device::{Credentials, DeviceState, KeyCare, Owner, Registration, Section};
use actors::id::DeviceKey;
use base64::Engine as _;
use reqwest::Method;
use serde::Deserialize;
use serde_json::{json, Value};

use crate::api::{judge, Answer, Client, Request};
use crate::device::{device_path, JSON};
use crate::failure::{Exit, Failure};

/// Pauses before a request is repeated that found the cluster busy or without a leader. All requests are idempotent.
const RETRIES: [Duration; 3] = [
    Duration::from_millis(250),
    Duration::from_secs(1),
    Duration::from_secs(3),
];

/// The result for one device.
#[derive(Default)]
pub struct Outcome {
    /// The parts that were written.
    pub restored: Vec<&'static str>,
    /// Paths of `desired` that differ from the backup because a standing configuration manages them.
    pub kept: Vec<String>,
    /// The first step that failed.
    pub failure: Option<Failure>,
}

impl Outcome {
    pub fn failed(failure: Failure) -> Self {
        Self {
            failure: Some(failure),
            ..Self::default()
        }
    }

    pub fn kept_remark(&self) -> Option<String> {
        (!self.kept.is_empty()).then(|| format!("standing configurations keep their values of {:?}", self.kept))
    }

    fn record<T>(&mut self, part: &'static str, result: Result<T, Failure>) {
        match result {
            Ok(_) => self.restored.push(part),
            Err(failure) => self.failure = self.failure.take().or(Some(failure)),
        }
    }
}

/// One entry of `GET /api/v1/devices/{id}/configurations`.
#[derive(Deserialize)]
struct Setting {
    path: String,
    value: Value,
    overridden: bool,
}

struct DeviceApi<'a> {
    cluster: &'a Client,
    id: &'a str,
}

/// `keys` unwraps the device's keys.
pub async fn write(cluster: &Client, key: &DeviceKey, state: &DeviceState, keys: Result<KeyCare, Failure>) -> Outcome {
    let id = key.device.as_str();
    let (api, mut outcome) = (DeviceApi { cluster, id }, Outcome::default());
    if let Some(registration) = &state.registration {
        match api.register(key, registration, keys).await {
            Ok(true) => outcome.restored.extend(["registration", "credentials"]),
            Ok(false) => {}
            Err(failure) => return Outcome::failed(failure),
        }
    }
    // Tags first: they decide which configurations apply.
    let tags = api.send(Method::PUT, "/twin/tags", Some(document(state, Section::Tags)));
    outcome.record("tags", tags.await);
    let desired = api.put_desired(state).await.map(|kept| outcome.kept = kept);
    outcome.record("desired", desired);
    outcome
}

impl DeviceApi<'_> {
    /// Returns whether the device had to be registered. It stays disabled until it has its credentials, so no client can
    /// connect without them, and a repeated command recognises and completes an interrupted registration.
    async fn register(
        &self,
        key: &DeviceKey,
        registration: &Registration,
        keys: Result<KeyCare, Failure>,
    ) -> Result<bool, Failure> {
        let found = self.ask(&Method::GET, "", None).await?;
        if found.status != 404 {
            let device = judge(found, &Method::GET, &device_path(self.id, ""))?.body;
            let is_recreated = device["created_at"] != node_base::stamp::text(registration.created_at);
            if !(is_recreated && device["status"] == "disabled" && device["credentials"] == "none") {
                return Ok(false);
            }
        }
        let credentials = credentials_body(registration.credentials.as_deref(), key, keys?)?;
        let body = json!({ "status": "disabled", "gateway": registration.gateway });
        self.send(Method::PUT, "", Some(body)).await?;
        self.send(Method::PUT, "/credentials", Some(credentials)).await?;
        let body = json!({ "status": registration.status, "gateway": registration.gateway });
        self.send(Method::PUT, "", Some(body)).await?;
        Ok(true)
    }

    /// Returns the paths that standing configurations keep.
    async fn put_desired(&self, state: &DeviceState) -> Result<Vec<String>, Failure> {
        let mut explained = self.send(Method::GET, "/configurations", None).await?.body;
        let settings: Vec<Setting> = serde_json::from_value(explained["settings"].take())
            .map_err(|error| Failure::new(Exit::Internal, "unexpected list of managed settings").because(error))?;
        let merged = merge(document(state, Section::Desired), &state.shares().held, &settings);
        let rest = match merged.overrides {
            true => "/twin/desired?override=true",
            false => "/twin/desired",
        };
        self.send(Method::PUT, rest, Some(merged.desired)).await?;
        Ok(merged.kept)
    }

    async fn send(&self, method: Method, rest: &str, body: Option<Value>) -> Result<Answer, Failure> {
        judge(
            self.ask(&method, rest, body).await?,
            &method,
            &device_path(self.id, rest),
        )
    }

    async fn ask(&self, method: &Method, rest: &str, body: Option<Value>) -> Result<Answer, Failure> {
        let path = device_path(self.id, rest);
        let request = Request {
            path: &path,
            body: body.map(|body| (JSON, body)),
            ..Request::default()
        };
        for pause in RETRIES {
            match self.cluster.ask(method, request.clone()).await {
                Ok(answer) if !matches!(answer.status, 429 | 503 | 504) => return Ok(answer),
                _ => tokio::time::sleep(pause).await,
            }
        }
        self.cluster.ask(method, request).await
    }
}

fn document(state: &DeviceState, section: Section) -> Value {
    let json = state.twin.section(section).json.as_deref().unwrap_or("{}");
    serde_json::from_str(json).unwrap_or_else(|_| json!({}))
}

struct Merged {
    desired: Value,
    /// The write sets or removes an operator's override of a configuration.
    overrides: bool,
    kept: Vec<String>,
}

/// The backup's `desired` without what configurations had set then, and with what they set today. An override that the
/// backup has is restored, and a later one is removed.
fn merge(backup: Value, then: &[Held], today: &[Setting]) -> Merged {
    let mut merged = Merged {
        desired: backup.clone(),
        overrides: false,
        kept: Vec::new(),
    };
    for held in then.iter().filter(|held| !held.overridden) {
        remove(&mut merged.desired, &held.path);
    }
    for setting in today {
        let path: Vec<String> = setting.path.split('.').map(str::to_owned).collect();
        if then.iter().any(|held| held.overridden && held.path == path) {
            merged.overrides = true;
        } else if setting.overridden {
            merged.overrides = true;
            remove(&mut merged.desired, &path);
        } else {
            if path.iter().try_fold(&backup, |value, step| value.get(step)) != Some(&setting.value) {
                merged.kept.push(setting.path.clone());
            }
            insert(&mut merged.desired, &path, setting.value.clone());
        }
    }
    merged
}

/// Also removes the objects that this leaves empty.
fn remove(document: &mut Value, path: &[String]) {
    let (Some(object), Some((first, rest))) = (document.as_object_mut(), path.split_first()) else {
        return;
    };
    let Some(inner) = object.get_mut(first) else { return };
    remove(inner, rest);
    if rest.is_empty() || inner.as_object().is_some_and(serde_json::Map::is_empty) {
        object.remove(first);
    }
}

fn insert(document: &mut Value, path: &[String], value: Value) {
    let place = path.iter().fold(document, |place, step| {
        if !place.is_object() {
            *place = json!({});
        }
        &mut place[step]
    });
    *place = value;
}

/// The body of `PUT …/credentials`.
fn credentials_body(credentials: Option<&Credentials>, device: &DeviceKey, care: KeyCare) -> Result<Value, Failure> {
    let Some(credentials) = credentials else {
        return Ok(json!({ "type": "none" }));
    };
    let plain = credentials.each_key(|key| care.plain(key, &Owner::Device(device)));
    let plain = plain.map_err(|refusal| {
        Failure::new(
            Exit::BadInput,
            "the device's keys cannot be read, and nothing was written",
        )
        .because(refusal)
        .advise("give the cluster's root key with --root-key-file FILE, or --config FILE of a node")
    })?;
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let base64 = |bytes: &[u8]| base64::engine::general_purpose::STANDARD.encode(bytes);
    Ok(match plain {
        Credentials::Keys { primary, secondary } => {
            json!({ "type": "keys", "primary_key": base64(&primary.0), "secondary_key": base64(&secondary.0) })
        }
        Credentials::Thumbprints { primary, secondary } => json!({
            "type": "thumbprints",
            "primary_thumbprint": primary.map(|print| hex(&print.0)),
            "secondary_thumbprint": secondary.map(|print| hex(&print.0)),
        }),
        Credentials::Authority => json!({ "type": "authority" }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(path: &str, overridden: bool) -> Held {
        Held {
            path: path.split('.').map(str::to_owned).collect(),
            configuration: "north".to_owned(),
            overridden,
        }
    }

    fn setting(path: &str, value: Value, overridden: bool) -> Setting {
        let path = path.to_owned();
        Setting {
            path,
            value,
            overridden,
        }
    }

    #[test]
    fn configurations_keep_their_settings_and_the_rest_is_restored() {
        let backup = json!({ "mode": "eco", "fan": { "speed": 1 }, "led": 3, "calibration": 17 });
        let then = [held("mode", false), held("fan.speed", false)];
        let today = [
            setting("mode", json!("boost"), false),
            setting("led.on", json!(true), false),
        ];
        let merged = merge(backup, &then, &today);
        assert_eq!(
            merged.desired,
            json!({ "mode": "boost", "led": { "on": true }, "calibration": 17 })
        );
        assert_eq!(
            (merged.kept, merged.overrides),
            (vec!["mode".to_owned(), "led.on".to_owned()], false)
        );
    }

    #[test]
    fn overrides_are_as_in_the_backup() {
        let today = [setting("mode", json!("boost"), false), setting("rate", json!(9), true)];
        let then = [held("mode", true), held("rate", false)];
        let merged = merge(json!({ "mode": "manual", "rate": 1 }), &then, &today);
        assert_eq!((merged.desired, merged.overrides), (json!({ "mode": "manual" }), true));
    }
}
