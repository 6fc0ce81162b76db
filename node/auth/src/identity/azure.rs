//! Parses the MQTT user name of an Azure IoT Hub client: `{host}/{device}/?api-version=…&…`.

use percent_encoding::percent_decode_str;

/// Query parameters that may follow the device ID, in any order. Firmware from 2016 to 2018 omits the `?`.
const PARTS: [&str; 4] = ["/api-version=", "/DeviceClientType=", "/model-id=", "/auth-chain="];
/// Maximum length of a model ID, as in Azure.
const MODEL_LEN_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserName {
    pub host: String,
    pub device: String,
    /// The module identity, if any.
    pub module: Option<String>,
    /// The Plug and Play model ID, if announced.
    pub model: Option<String>,
}

/// Returns `None` if `text` is not an Azure user name. A name without a query is only recognized if it matches
/// `client_id`.
pub fn parse(text: &str, client_id: &str) -> Option<UserName> {
    let (name, query) = split_query(text);
    if query.is_none() && !client_id.split('/').eq(name.split('/').skip(1)) {
        return None;
    }
    let (host, identity) = name.split_once('/')?;
    let (device, module) = match identity.split_once('/') {
        Some((device, module)) => (device, Some(module)),
        None => (identity, None),
    };
    let is_valid = !host.is_empty() && !device.is_empty() && module.is_none_or(|m| !m.is_empty() && !m.contains('/'));
    is_valid.then(|| UserName {
        host: host.to_ascii_lowercase(),
        device: device.to_owned(),
        module: module.map(str::to_owned),
        model: query.and_then(model),
    })
}

/// Splits a native user name into the name and the model ID of its optional suffix `?model-id=…`.
pub fn split_model_suffix<'a>(text: &'a str, client_id: &str) -> (&'a str, Option<String>) {
    // The user name may start with the client ID, which is never part of the suffix.
    let start = if text.starts_with(client_id) {
        client_id.len()
    } else {
        0
    };
    match text.rfind("?model-id=").filter(|at| *at >= start) {
        Some(at) => (&text[..at], model(&text[at + 1..])),
        None => (text, None),
    }
}

/// Splits a user name into its name and optional query.
fn split_query(text: &str) -> (&str, Option<&str>) {
    if let Some((name, query)) = text.rsplit_once("/?") {
        return (name, Some(query));
    }
    match PARTS.iter().filter_map(|part| text.find(part)).min() {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text.strip_suffix('/').unwrap_or(text), None),
    }
}

/// Extracts the model ID. An invalid or oversized ID is ignored, so that the device can still connect.
fn model(query: &str) -> Option<String> {
    let encoded = query.split('&').find_map(|part| part.strip_prefix("model-id="))?;
    let model = percent_decode_str(encoded).decode_utf8().ok()?;
    let fits = !model.is_empty() && model.len() <= MODEL_LEN_MAX && !model.chars().any(char::is_control);
    fits.then(|| model.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the parsed `(host, device, module)` for the client `dev1`.
    fn check(text: &str, expected: Option<(&str, &str, Option<&str>)>) {
        let got = parse(text, "dev1");
        let got = got
            .as_ref()
            .map(|name| (name.host.as_str(), name.device.as_str(), name.module.as_deref()));
        assert_eq!(got, expected, "{text}");
    }

    #[test]
    fn user_names_as_seen_on_the_wire() {
        check(
            "hub.test/dev1/?api-version=2019-10-01&DeviceClientType=azure-iot-device-iothub-py%2F2.14.0",
            Some(("hub.test", "dev1", None)),
        );
        check(
            "HUB.test/dev1/?api-version=2020-09-30&model-id=dtmi%3Aa%3Bb%3B1&DeviceClientType=x",
            Some(("hub.test", "dev1", None)),
        );
        check("hub.test/dev1/api-version=2016-11-14", Some(("hub.test", "dev1", None)));
        check(
            "hub.test/dev1/DeviceClientType=azure-iot-device%2F1.4.1&api-version=2016-11-14",
            Some(("hub.test", "dev1", None)),
        );
        check(
            "hub.test/dev1/DeviceClientType=azure-iot-device/1.1.0&api-version=2016-11-14",
            Some(("hub.test", "dev1", None)),
        );
        check(
            "hub.test/dev1/mod/api-version=2017-06-30/DeviceClientType=Microsoft.Azure.Devices.Client/1.5.1-preview-003",
            Some(("hub.test", "dev1", Some("mod"))),
        );
        check(
            "hub.test/dev=1/api-version=2016-11-14",
            Some(("hub.test", "dev=1", None)),
        );
        check("hub.test/dev1", Some(("hub.test", "dev1", None)));
        check("hub.test/dev1/", Some(("hub.test", "dev1", None)));
        check(
            "hub.test/dev1/mod/?api-version=1",
            Some(("hub.test", "dev1", Some("mod"))),
        );
        // The caller compares the client ID.
        check("hub.test/dev2/?api-version=1", Some(("hub.test", "dev2", None)));
    }

    #[test]
    fn model_id_is_parsed_in_any_position() {
        let model = |text: &str| parse(text, "dev1").and_then(|name| name.model);
        let dtmi = "dtmi:com:example:Lamp;2";
        let encoded = "dtmi%3Acom%3Aexample%3ALamp%3B2";
        for text in [
            format!("hub.test/dev1/?api-version=2021-04-12&model-id={encoded}&DeviceClientType=x"),
            format!("hub.test/dev1/?model-id={dtmi}&api-version=2021-04-12"),
            format!("hub.test/dev1/model-id={encoded}&api-version=2021-04-12"),
        ] {
            assert_eq!(model(&text).as_deref(), Some(dtmi), "{text}");
        }
        let long = format!("hub.test/dev1/?model-id={}", "x".repeat(MODEL_LEN_MAX + 1));
        for text in [
            "hub.test/dev1/?api-version=1",
            "hub.test/dev1/?model-id=",
            "hub.test/dev1/?model-id=%ff",
            &long,
        ] {
            assert_eq!(model(text), None, "{text}");
        }
    }

    #[test]
    fn non_azure_names_are_not_parsed() {
        for text in [
            "",
            "dev1",
            "admin",
            "hub.test/dev2",
            "/dev1",
            "hub/?api-version=1",
            "/?",
            "a//?x",
            "h/d/m/x/?v",
        ] {
            check(text, None);
        }
    }
}
