//! The price list. `deploy/prices.toml` documents its keys.

use actor_types::time::Timestamp;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use time::macros::format_description;

use crate::units::DAY_SECS;

const AGE_DAYS_MAX: f64 = 365.0;
const VALUE_MAX: f64 = 1e15;
/// Divisors. All other numbers may be zero.
const POSITIVE_KEYS: [&str; 7] = [
    "node_cores",
    "node_memory_gb",
    "node_disk_gb",
    "devices_per_hub",
    "messages_day",
    "sends_second",
    "units_max",
];

/// The key and the reason.
type PriceError = (String, String);

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PriceList {
    /// Text or a TOML date.
    #[schemars(with = "Value")]
    pub date: String,
    pub currency: String,
    pub staff: StaffPrices,
    pub holdfast: HostingPrices,
    pub azure: AzurePrices,
    pub aws: AwsPrices,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StaffPrices {
    verified: bool,
    source: String,
    pub hour: f64,
    pub holdfast_hours_month: f64,
    pub cloud_hours_month: f64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostingPrices {
    verified: bool,
    source: String,
    pub node_month: f64,
    pub node_cores: f64,
    pub node_memory_gb: f64,
    pub node_disk_gb: f64,
    pub disk_gb_month: f64,
    pub object_gb_month: f64,
    pub cross_zone_gb: f64,
    pub fixed_month: f64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AzurePrices {
    verified: bool,
    source: String,
    pub devices_per_hub: f64,
    pub editions: Vec<HubEdition>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HubEdition {
    pub name: String,
    pub unit_month: f64,
    pub messages_day: f64,
    pub sends_second: f64,
    pub units_max: f64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AwsPrices {
    verified: bool,
    source: String,
    pub million_connected_minutes: f64,
    pub million_shadow_operations: f64,
    pub message_tiers: Vec<MessageTier>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MessageTier {
    pub from_millions: f64,
    pub million: f64,
}

impl PriceList {
    pub const BUILT_IN: &str = include_str!("../../../deploy/prices.toml");

    pub fn built_in() -> Self {
        toml::from_str(Self::BUILT_IN).expect("a test parses the built-in prices")
    }

    pub fn schema() -> Value {
        schemars::schema_for!(Self).into()
    }

    /// Converts a document that satisfies [`Self::schema`].
    pub fn from_fields(fields: Map<String, Value>) -> Result<Self, PriceError> {
        let require =
            |is_valid: bool, key: &str, reason: &str| is_valid.then_some(()).ok_or((key.to_owned(), reason.to_owned()));
        fields.iter().try_for_each(|(key, value)| check_numbers(key, value))?;
        require(
            fields
                .get("date")
                .and_then(Value::as_str)
                .and_then(epoch_secs)
                .is_some(),
            "date",
            "must be a date, such as 2026-12-29",
        )?;
        let prices: Self = serde_json::from_value(fields.into()).map_err(|error| (String::new(), error.to_string()))?;
        let starts: Vec<f64> = prices.aws.message_tiers.iter().map(|tier| tier.from_millions).collect();
        require(
            starts.first() == Some(&0.0) && starts.is_sorted_by(|a, b| a < b),
            "aws.message_tiers",
            "from_millions must start at 0 and increase",
        )?;
        require(
            !prices.azure.editions.is_empty(),
            "azure.editions",
            "needs at least one edition",
        )?;
        require(
            prices.holdfast.node_memory_gb >= 2.0,
            "holdfast.node_memory_gb",
            "must be at least 2",
        )?;
        require(
            prices.holdfast.node_disk_gb >= 10.0,
            "holdfast.node_disk_gb",
            "must be at least 10",
        )?;
        Ok(prices)
    }

    pub fn warnings(&self, now: Timestamp) -> Vec<String> {
        let sections = [
            ("staff", self.staff.verified, &self.staff.source),
            ("holdfast", self.holdfast.verified, &self.holdfast.source),
            ("azure", self.azure.verified, &self.azure.source),
            ("aws", self.aws.verified, &self.aws.source),
        ];
        let unverified = sections.into_iter().filter(|(_, is_verified, _)| !is_verified);
        let is_old = epoch_secs(&self.date).is_none_or(|date| now.0 as f64 / 1000.0 - date >= AGE_DAYS_MAX * DAY_SECS);
        let age = is_old.then(|| format!("the prices are from {}, so they are more than a year old", self.date));
        unverified
            .map(|(name, _, source)| format!("the prices in [{name}] are not verified at their source: {source}"))
            .chain(age)
            .collect()
    }
}

fn epoch_secs(date: &str) -> Option<f64> {
    let date = time::Date::parse(date.trim(), format_description!("[year]-[month]-[day]")).ok()?;
    Some(date.midnight().assume_utc().unix_timestamp() as f64)
}

fn check_numbers(key: &str, value: &Value) -> Result<(), PriceError> {
    let min = if POSITIVE_KEYS.iter().any(|name| key.ends_with(name)) {
        1.0
    } else {
        0.0
    };
    match value {
        Value::Object(members) => members
            .iter()
            .try_for_each(|(name, member)| check_numbers(&format!("{key}.{name}"), member)),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .try_for_each(|(at, item)| check_numbers(&format!("{key}[{at}]"), item)),
        _ if value
            .as_f64()
            .is_some_and(|number| !(min..=VALUE_MAX).contains(&number)) =>
        {
            Err((key.to_owned(), format!("must be from {min} to {VALUE_MAX:e}")))
        }
        _ => Ok(()),
    }
}
