//! Keeps secrets out of results.
//!
//! A stored scenario has a placeholder for each secret, and names the original file in its first line. The audit and a
//! resumed run take the values from the memory of the process that stored it, or else from that file.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::check::KeyedError;
use super::document::{self, SECRET};
pub use super::scrub::{scrub, scrub_value, url_origin, REDACTED};
use super::{limits, text, LoadScenario, LoadedScenario};

/// The variable that supplies the token of a stored scenario if the original file no longer does.
pub const TOKEN_ENV: &str = "HOLDFAST_TOKEN";
pub(super) const TOKEN_KEY: &str = "target.token";
const HEADER: &str = "# Secrets are omitted. They are read from: ";
/// Number of stored scenarios whose secrets this process retains.
const RETAINED_MAX: usize = 256;
/// The original file can itself be the stored scenario of an earlier run.
const ORIGINS_MAX: usize = 4;

type ValuesByKey = BTreeMap<String, String>;

/// The secrets of stored scenarios by absolute path, oldest first.
static RETAINED: Mutex<VecDeque<(String, ValuesByKey)>> = Mutex::new(VecDeque::new());

/// Supplies the token of the stored scenario `file` for the rest of this process.
pub fn supply_token(file: &Path, token: &str) {
    retain(file, BTreeMap::from([(TOKEN_KEY.to_owned(), token.to_owned())]));
}

/// Replaces the secrets of a scenario's document with placeholders, and returns them.
pub fn redact(scenario: &mut Value) -> ValuesByKey {
    let mut secrets = BTreeMap::new();
    document::visit_strings(scenario, &mut |key, property, text| {
        let name = key.rsplit('.').next().unwrap_or(key);
        let is_in_job = key.starts_with("job[") && key.contains("].do.");
        let public = if property[SECRET] == true || is_in_job && super::scrub::is_secret_name(name) {
            REDACTED.to_owned()
        } else if is_in_job && text.contains("://") {
            url_origin(text)
        } else {
            return;
        };
        if public != *text {
            secrets.insert(key.to_owned(), std::mem::replace(text, public));
        }
    });
    secrets
}

/// Returns the text to store in `file` for a scenario that may have been changed since it was read.
pub(super) fn stored_text(loaded: &LoadedScenario, file: &Path) -> String {
    let mut public = document::of(&loaded.scenario);
    let secrets = redact(&mut public);
    let text = document::to_toml(public);
    if secrets.is_empty() {
        return text;
    }
    retain(file, secrets);
    let fingerprint = read_original(&loaded.source).map(|(fingerprint, _)| fingerprint);
    let origin = serde_json::json!([document::absolute(&loaded.path), fingerprint.unwrap_or_default()]);
    format!("{HEADER}{origin}\n{text}")
}

/// Fills in the placeholders of the scenario that was read from `file` as `text`. Returns those that remain.
pub(super) fn restore(scenario: &mut Value, file: &Path, text: &str) -> Vec<KeyedError> {
    let Some(origin) = origin_of(text) else {
        return Vec::new();
    };
    let (mut known, mut missing) = (retained(file), Vec::new());
    let mut next = Some(origin.clone());
    for _ in 0..ORIGINS_MAX {
        // Standard input and pipes cannot be read again.
        let Some((path, expected)) = next.filter(|(path, _)| path.is_file()) else {
            break;
        };
        let text = text::read(&path, limits::FILE_BYTES_MAX).unwrap_or_default();
        let Some((_, secrets)) = read_original(&text).filter(|(fingerprint, _)| *fingerprint == expected) else {
            break;
        };
        known = secrets.into_iter().chain(known).collect();
        next = origin_of(&text);
    }
    document::visit_strings(scenario, &mut |key, _, text| match known.remove(key) {
        _ if !text.contains(REDACTED) => {}
        Some(secret) => *text = secret,
        None => missing.push(key.to_owned()),
    });
    if let Some(at) = missing.iter().position(|key| key == TOKEN_KEY) {
        missing.remove(at);
        scenario["target"]["token"] = Value::Null;
        scenario["target"]["token_env"] = TOKEN_ENV.into();
    }
    let reason = format!(
        "is a secret that is not stored with the run, and {} is missing or has another target or other fleets; restore that file, or replace \
         {REDACTED} in this one",
        origin.0.display()
    );
    missing.into_iter().map(|key| (key, reason.clone())).collect()
}

/// The fingerprint and the secrets of a file. The fingerprint covers the target and the names of the fleets, so that
/// the secrets of a file that was edited for another cluster are not sent to the cluster of an earlier run.
fn read_original(text: &str) -> Option<(String, ValuesByKey)> {
    let scenario: LoadScenario = toml::from_str(text).ok()?;
    let secrets = redact(&mut document::of(&scenario));
    let (target, fleets) = (&scenario.target, scenario.fleet.iter().map(|fleet| &fleet.name));
    let identity = serde_json::json!([
        target.cluster,
        target.mqtt,
        target.ws,
        target.http,
        Vec::from_iter(fleets)
    ]);
    Some((format!("{:016x}", xxh3_64(identity.to_string().as_bytes())), secrets))
}

/// The path and the fingerprint of the original file.
fn origin_of(text: &str) -> Option<(PathBuf, String)> {
    serde_json::from_str(text.lines().next()?.strip_prefix(HEADER)?).ok()
}

fn retain(file: &Path, secrets: ValuesByKey) {
    let mut all = RETAINED.lock().unwrap_or_else(PoisonError::into_inner);
    if all.len() == RETAINED_MAX {
        all.pop_front();
    }
    all.push_back((document::absolute(file), secrets));
}

fn retained(file: &Path) -> ValuesByKey {
    let (all, file) = (
        RETAINED.lock().unwrap_or_else(PoisonError::into_inner),
        document::absolute(file),
    );
    let entries = all.iter().filter(|(path, _)| *path == file);
    entries.flat_map(|(_, secrets)| secrets.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::run::directory::RunDir;
    use crate::scenario::{load, load_without_files, parse_without_files};

    const SCENARIO: &str = "name = 't'\ntarget.token = 'hidden-1'\nphase = [{ kind = 'steady', for = '9s' }]\n\
         fleet = [{ name = 'a', profile = 'constant', count = 1, password = 'hidden-2' }]\n\
         job = [{ at = '1s', do = { desired = { url = 'https://h/f?sig=hidden-3', wifi_password = 'hidden-4' } } }]";

    #[test]
    fn secrets_are_not_stored_but_restored() {
        let dir = tempfile::tempdir().unwrap();
        let (origin, run) = (dir.path().join("s.toml"), RunDir(dir.path().join("run")));
        fs::write(&origin, SCENARIO).unwrap();
        let loaded = load(&origin).unwrap();
        run.create(&loaded).unwrap();
        let stored = fs::read_to_string(run.file("scenario.toml")).unwrap();
        assert!(!stored.contains("hidden-"), "{stored}");
        // A scenario from another host must not make this one read a file.
        assert!(!parse_without_files(stored.clone())
            .unwrap()
            .to_toml()
            .contains("hidden-"));

        // This process has retained no secrets for a copy.
        let copy = dir.path().join("copy.toml");
        fs::write(&copy, stored).unwrap();
        assert_eq!(load(&copy).unwrap().to_toml(), loaded.to_toml());
        fs::write(
            &origin,
            SCENARIO.replace("target.token", "target.http = ['other:1']\ntarget.token"),
        )
        .unwrap();
        assert_eq!(load(&run.file("scenario.toml")).unwrap().to_toml(), loaded.to_toml());

        let error = load(&copy).unwrap_err().to_string();
        assert!(error.contains("fleet[0].password: is a secret"), "{error}");
        let target = || load_without_files(&copy).unwrap().scenario.target;
        assert_eq!((target().token, target().token_env), (None, Some(TOKEN_ENV.into())));
        supply_token(&copy, "new");
        assert_eq!(target().token.as_deref(), Some("new"));
    }
}
