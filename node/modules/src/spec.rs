//! One member of `desired.modules`. It has no arguments and no environment variables, because those are not signed and
//! could make a signed program run other code.

use std::time::Duration;

use actors::id::ImageId;
use serde::Deserialize;
use serde_json::Value;

const PERMISSIONS: [&str; 4] = ["devices:read", "telemetry:write", "messages:write", "methods:invoke"];
const MEMORY_BYTES_MIN: u64 = 4 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawModuleSpec {
    sha256: String,
    signature: String,
    memory: Option<String>,
    permissions: Option<Vec<String>>,
    healthy_after: Option<String>,
    watchdog: Option<String>,
    #[serde(default)]
    config: serde_json::Map<String, Value>,
}

#[derive(Clone, Debug)]
pub struct ModuleSpec {
    /// As it is in the twin.
    pub json: Value,
    pub artifact: ImageId,
    pub signature: String,
    pub memory_bytes: u64,
    pub permissions: Vec<String>,
    /// How long a process must run to count as healthy.
    pub healthy_after: Duration,
    /// How often the module must touch its heartbeat file.
    pub watchdog: Option<Duration>,
    /// JSON.
    pub config: String,
}

impl ModuleSpec {
    pub fn parse(json: &Value) -> Result<Self, String> {
        let members = json
            .as_object()
            .ok_or("the specification must be an object, as `holdfast edge sign` prints it")?;
        for (key, example) in [("memory", "64MiB"), ("healthy_after", "60s"), ("watchdog", "30s")] {
            if members.get(key).is_some_and(Value::is_number) {
                return Err(format!("{key} needs a unit, as in {example:?}"));
            }
        }
        let raw = RawModuleSpec::deserialize(json).map_err(|error| format!("the specification is invalid: {error}"))?;
        let permissions = raw
            .permissions
            .unwrap_or_else(|| PERMISSIONS[..2].iter().map(ToString::to_string).collect());
        if let Some(unknown) = permissions.iter().find(|name| !PERMISSIONS.contains(&name.as_str())) {
            return Err(format!(
                "permissions contains {unknown:?}; a module can have {}",
                PERMISSIONS.join(", ")
            ));
        }
        let memory = node_config::bytes::parse(raw.memory.as_deref().unwrap_or("128MiB"))
            .ok()
            .filter(|bytes| *bytes >= MEMORY_BYTES_MIN);
        let healthy_after = duration("healthy_after", raw.healthy_after.as_deref().unwrap_or("60s"))?;
        let watchdog = raw.watchdog.map(|text| duration("watchdog", &text)).transpose()?;
        Ok(Self {
            json: json.clone(),
            artifact: ImageId::parse(raw.sha256.trim()).ok_or("sha256 must have 64 hexadecimal digits")?,
            signature: raw.signature,
            memory_bytes: memory.ok_or("memory must be a size of at least 4MiB, such as \"64MiB\"")?,
            permissions,
            // A module that never sends a heartbeat must not become healthy.
            healthy_after: healthy_after.max(watchdog.unwrap_or_default() * 2),
            watchdog,
            config: Value::Object(raw.config).to_string(),
        })
    }
}

/// The name becomes a directory.
pub fn check_name(name: &str) -> Result<(), String> {
    if (1..=32).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        Ok(())
    } else {
        Err("the name of a module must have 1 to 32 letters, digits, - and _".to_owned())
    }
}

fn duration(key: &str, text: &str) -> Result<Duration, String> {
    let parsed = actors::wire::duration::parse(text.trim())
        .ok()
        .filter(|it| (1..=3_600).contains(&it.as_secs()));
    parsed.ok_or_else(|| format!("{key} must be a duration from \"1s\" to \"1h\""))
}
