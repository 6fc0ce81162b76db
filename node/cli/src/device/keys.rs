//! `holdfast device keys` and `device token`: what a device proves who it is with.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use actors::device::Key;
use actors::time::Timestamp;
use base64::Engine as _;
use clap::{Args, ValueEnum};
use node_base::stamp;
use reqwest::Method;
use serde_json::{json, Value};

use super::{call, device_path, escape, show_device, One, JSON};
use crate::failure::{Exit, Failure};
use crate::output::{self, Output};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Which {
    Primary,
    Secondary,
}

impl Which {
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Secondary => "secondary",
        }
    }
}

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast device keys lamp-1                    shows them\n  holdfast device keys lamp-1 --make             gives the device two new keys\n  holdfast device keys lamp-1 --rotate secondary\n  holdfast device keys lamp-1 --thumbprint \"$(openssl x509 -in lamp-1.pem -outform DER | sha256sum | cut -c-64)\""
)]
pub struct Keys {
    #[command(flatten)]
    one: One,
    /// Replace all credentials of the device by two new keys
    #[arg(long = "generate", alias = "make", group = "change")]
    make: bool,
    /// Replace one key; sessions that were opened with it end
    #[arg(long, value_enum, value_name = "WHICH", group = "change")]
    rotate: Option<Which>,
    /// SHA-1 or SHA-256 of the certificate the device must have; give it twice for a second one
    #[arg(long, value_name = "HEX", group = "change", num_args = 1)]
    thumbprint: Vec<String>,
    /// Require a certificate for the device id, issued by a CA that the nodes trust
    #[arg(long = "ca-signed", alias = "authority", group = "change")]
    authority: bool,
    /// No credentials (development mode only; in production the device is refused)
    #[arg(long, group = "change")]
    none: bool,
}

impl Keys {
    /// # Errors
    /// What went wrong, with its exit code.
    pub async fn run(self, output: Output) -> Result<(), Failure> {
        let path = device_path(&self.one.id, "/credentials");
        let target = &self.one.target;
        let answer = match (self.change()?, self.rotate) {
            (Some(body), _) => call(target, Method::PUT, &path, vec![], Some((JSON, body))).await?,
            (None, Some(which)) => {
                let body = json!({ "key": which.name() });
                let path = format!("{path}/rotate");
                call(target, Method::POST, &path, vec![], Some((JSON, body))).await?
            }
            (None, None) => call(target, Method::GET, &path, vec![], None).await?,
        };
        show_device(output, &answer.body);
        Ok(())
    }

    fn change(&self) -> Result<Option<Value>, Failure> {
        let thumbprints = match self.thumbprint.as_slice() {
            [] => None,
            [primary] => Some(json!({ "type": "thumbprints", "primary_thumbprint": primary })),
            [primary, secondary] => {
                Some(json!({ "type": "thumbprints", "primary_thumbprint": primary, "secondary_thumbprint": secondary }))
            }
            more => {
                let what = format!("{} thumbprints were given, a device has two at most", more.len());
                return Err(Failure::new(Exit::Usage, what).advise("give --thumbprint once or twice"));
            }
        };
        let made = self.make.then(|| json!({ "type": "keys" }));
        let authority = self.authority.then(|| json!({ "type": "authority" }));
        let none = self.none.then(|| json!({ "type": "none" }));
        Ok(thumbprints.or(made).or(authority).or(none))
    }
}

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  mosquitto_pub -V mqttv5 -i lamp-1 -u lamp-1 -P \"$(holdfast device token lamp-1)\" -t devices/lamp-1/telemetry -q 1 -m '{}'\n  holdfast device token lamp-1 --host hub.example.com --ttl 24h      for a client of Azure's IoT Hub"
)]
pub struct Token {
    #[command(flatten)]
    one: One,
    /// How long it lasts, 1s to 365d
    #[arg(long, default_value = "1h", value_parser = ttl)]
    ttl: Duration,
    /// The host name that an Azure client uses for the cluster
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// The key that signs it
    #[arg(long, value_enum, value_name = "WHICH", default_value = "primary")]
    key: Which,
}

impl Token {
    /// # Errors
    /// What went wrong, with its exit code.
    pub async fn run(self, output: Output) -> Result<(), Failure> {
        let path = device_path(&self.one.id, "/credentials");
        let answer = call(&self.one.target, Method::GET, &path, vec![], None).await?;
        let name = format!("{}_key", self.key.name());
        let key = answer.body.get(&name).and_then(Value::as_str);
        let key = key.and_then(|text| base64::engine::general_purpose::STANDARD.decode(text).ok());
        let Some(key) = key.map(Key) else {
            return Err(
                Failure::new(Exit::BadInput, format!("device {} has no keys", self.one.id))
                    .advise(format!("give it some: holdfast device keys {} --make", self.one.id)),
            );
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let ends = (now + self.ttl).as_secs();
        let token = signed(&key, self.host.as_deref(), &self.one.id, ends);
        match output {
            Output::Table => output::line(&token),
            Output::Json => output::json(
                &json!({ "token": token, "expires_at": stamp::text(Timestamp(ends.saturating_mul(1_000))) }),
            ),
        }
        Ok(())
    }
}

fn signed(key: &Key, host: Option<&str>, device: &str, ends: u64) -> String {
    let resource = match host {
        Some(host) => format!("{host}/devices/{device}"),
        None => format!("devices/{device}"),
    };
    let resource = escape(&resource);
    let signature = key.sign(format!("{resource}\n{ends}").as_bytes());
    let signature = escape(&base64::engine::general_purpose::STANDARD.encode(signature));
    format!("SharedAccessSignature sr={resource}&sig={signature}&se={ends}")
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = actors::wire::duration::parse(text)?;
    let allowed = Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3600);
    if allowed.contains(&ttl) {
        Ok(ttl)
    } else {
        Err("must be 1s to 365d".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_base::identity::sas;

    #[test]
    fn a_token_is_read_back_as_it_was_meant() {
        let key = Key(vec![7; 32]);
        for host in [None, Some("hub.test")] {
            let token = sas::parse(&signed(&key, host, "a:b@c", 4_102_444_800)).expect("a lawful token");
            assert_eq!(
                token.resource,
                host.map_or(String::new(), |h| format!("{h}/")) + "devices/a:b@c"
            );
            assert_eq!(token.signature, key.sign(token.signed.as_bytes()));
        }
    }
}
