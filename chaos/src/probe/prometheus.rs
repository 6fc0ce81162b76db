//! Interprets responses of the Prometheus HTTP API: instant queries and active alerts.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::Deserialize;

use super::alert::PrometheusAlertState;
use super::endpoint::ProbeResponse;
use super::model::{ExpectedAlert, PrometheusProbeSpec};
use crate::command::excerpt;

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "snake_case")]
enum PrometheusResponse<T> {
    Success { data: T },
    Error { error: String },
}

#[derive(Deserialize)]
#[serde(tag = "resultType", content = "result", rename_all = "snake_case")]
enum InstantQueryResult {
    Vector(Vec<InstantSample>),
    Scalar((f64, String)),
    #[serde(alias = "string")]
    Matrix(serde::de::IgnoredAny),
}

#[derive(Deserialize)]
struct InstantSample {
    #[serde(default)]
    metric: BTreeMap<String, String>,
    value: (f64, String),
}

#[derive(Deserialize)]
struct ActiveAlertList {
    alerts: Vec<ActiveAlert>,
}

#[derive(Deserialize)]
struct ActiveAlert {
    labels: BTreeMap<String, String>,
    state: PrometheusAlertState,
}

/// # Errors
/// Fails if the query failed, its result is empty, or any series is not a finite number within the limits.
pub fn check_query(response: &ProbeResponse, spec: &PrometheusProbeSpec) -> Result<(), String> {
    let samples = match decode(response)? {
        InstantQueryResult::Vector(samples) => samples,
        InstantQueryResult::Scalar(value) => vec![InstantSample {
            metric: BTreeMap::new(),
            value,
        }],
        InstantQueryResult::Matrix(_) => return Err("the query must return an instant vector or a scalar".into()),
    };
    if samples.is_empty() {
        return Err("the query returned no data".into());
    }
    for InstantSample {
        metric,
        value: (_, text),
    } in samples
    {
        let value = text.parse::<f64>().unwrap_or(f64::NAN);
        let problem = match (spec.min, spec.max) {
            _ if !value.is_finite() => "not a finite number".to_owned(),
            (Some(min), _) if value < min => format!("below the minimum {min}"),
            (_, Some(max)) if value > max => format!("above the maximum {max}"),
            _ => continue,
        };
        let series = if metric.is_empty() {
            String::new()
        } else {
            format!(" for {metric:?}")
        };
        return Err(excerpt(&format!("the value {text} is {problem}{series}")));
    }
    Ok(())
}

/// The most advanced state among the alerts that match.
pub fn alert_state(response: &ProbeResponse, expected: &ExpectedAlert) -> Result<PrometheusAlertState, String> {
    let list: ActiveAlertList = decode(response)?;
    let matching = list.alerts.iter().filter(|alert| {
        alert.labels.get("alertname") == Some(&expected.name)
            && expected
                .labels
                .iter()
                .all(|(name, value)| alert.labels.get(name) == Some(value))
    });
    Ok(matching
        .map(|alert| alert.state)
        .max()
        .unwrap_or(PrometheusAlertState::Inactive))
}

fn decode<T: DeserializeOwned>(response: &ProbeResponse) -> Result<T, String> {
    match (serde_json::from_slice(&response.body), response.status) {
        (Ok(PrometheusResponse::Success { data }), 200) => Ok(data),
        (Ok(PrometheusResponse::Error { error }), _) => Err(format!("the query failed: {}", excerpt(&error))),
        (_, 200) => Err("the response is not a Prometheus result".into()),
        (_, status) => Err(format!("Prometheus responded with status {status}")),
    }
}
