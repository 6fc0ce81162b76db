//! `holdfast device keys` and `device token`: manage device credentials.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use actors::device::SecretKey;
use actors::time::Timestamp;
use base64::Engine as _;
use clap::{Args, ValueEnum};
use node_api::client::escape;
use node_api::credentials::{CredentialsBody, RotateBody, RotatedKey};
use node_base::rfc3339;
use serde_json::json;

use super::{client, show_device, DeviceArgs};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum DeviceKeySlot {
    Primary,
    Secondary,
}

impl From<DeviceKeySlot> for RotateBody {
    fn from(slot: DeviceKeySlot) -> Self {
        let which = match slot {
            DeviceKeySlot::Primary => RotatedKey::Primary,
            DeviceKeySlot::Secondary => RotatedKey::Secondary,
        };
        Self { which }
    }
}

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast device keys lamp-1                    show the credentials\n  holdfast device \
         keys lamp-1 --generate         generate two new keys\n  holdfast device keys lamp-1 --rotate secondary\n  \
         holdfast device keys lamp-1 --thumbprint \"$(openssl x509 -in lamp-1.pem -outform DER | sha256sum | cut \
         -c-64)\""
)]
pub struct DeviceKeysArgs {
    #[command(flatten)]
    one: DeviceArgs,
    /// Replace all credentials of the device with two new keys
    #[arg(long = "generate", alias = "make", group = "change")]
    make: bool,
    /// Replace one key; sessions authenticated with it are closed
    #[arg(long, value_enum, value_name = "WHICH", group = "change")]
    rotate: Option<DeviceKeySlot>,
    /// SHA-1 or SHA-256 thumbprint of the required certificate; repeat for a second certificate
    #[arg(long, value_name = "HEX", group = "change", num_args = 1)]
    thumbprint: Vec<String>,
    /// Require a certificate for the device id, issued by a CA that the nodes trust
    #[arg(long = "ca-signed", alias = "authority", group = "change")]
    authority: bool,
    /// Remove all credentials, so that the device can enroll again, as after a factory reset
    #[arg(long, group = "change")]
    none: bool,
}

impl DeviceKeysArgs {
    pub async fn run(self, output: OutputMode) -> Result<(), CliError> {
        let change = self.change()?;
        let (client, id) = (client(&self.one.target)?, &self.one.id);
        let response = match (change, self.rotate) {
            (Some(body), _) => client.put_device_credentials(id, &body).await?,
            (None, Some(slot)) => client.rotate_device_key(id, &RotateBody::from(slot)).await?,
            (None, None) => client.device_credentials(id).await?,
        };
        show_device(output, &response.raw);
        Ok(())
    }

    fn change(&self) -> Result<Option<CredentialsBody>, CliError> {
        let thumbprints = match self.thumbprint.as_slice() {
            [] => None,
            [primary] | [primary, _] => Some(CredentialsBody::Thumbprints {
                primary_thumbprint: Some(primary.clone()),
                secondary_thumbprint: self.thumbprint.get(1).cloned(),
            }),
            more => {
                let message = format!(
                    "{} thumbprints were given, but a device can have at most two",
                    more.len()
                );
                return Err(CliError::new(Exit::Usage, message).advise("pass --thumbprint once or twice"));
            }
        };
        let generated = self.make.then_some(CredentialsBody::Keys {
            primary_key: None,
            secondary_key: None,
        });
        let authority = self.authority.then_some(CredentialsBody::Authority {});
        let none = self.none.then_some(CredentialsBody::None {});
        Ok(thumbprints.or(generated).or(authority).or(none))
    }
}

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  mosquitto_pub -V mqttv5 -i lamp-1 -u lamp-1 -P \"$(holdfast device token lamp-1)\" -t \
         devices/lamp-1/telemetry -q 1 -m '{}'\n  holdfast device token lamp-1 --host hub.example.com --ttl 24h      \
         for a client of Azure's IoT Hub"
)]
pub struct DeviceTokenArgs {
    #[command(flatten)]
    one: DeviceArgs,
    /// Token lifetime, 1s to 365d
    #[arg(long, default_value = "1h", value_parser = ttl)]
    ttl: Duration,
    /// The host name that an Azure client uses for the cluster
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Key to sign the token with
    #[arg(long, value_enum, value_name = "WHICH", default_value = "primary")]
    key: DeviceKeySlot,
}

impl DeviceTokenArgs {
    pub async fn run(self, output: OutputMode) -> Result<(), CliError> {
        let keys = client(&self.one.target)?.device_credentials(&self.one.id).await?.body;
        let key = match self.key {
            DeviceKeySlot::Primary => keys.primary_key,
            DeviceKeySlot::Secondary => keys.secondary_key,
        };
        let key = key.and_then(|text| base64::engine::general_purpose::STANDARD.decode(text).ok());
        let Some(key) = key.map(SecretKey) else {
            return Err(
                CliError::new(Exit::BadInput, format!("device {} has no keys", self.one.id)).advise(format!(
                    "generate keys: holdfast device keys {} --generate",
                    crate::shell::quote(&self.one.id)
                )),
            );
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let expiry = (now + self.ttl).as_secs();
        let token = sign_token(&key, self.host.as_deref(), &self.one.id, expiry);
        match output {
            OutputMode::Table => output::line(&token),
            OutputMode::Json => output::json(
                &json!({ "token": token, "expires_at": rfc3339::text(Timestamp(expiry.saturating_mul(1_000))) }),
            ),
        }
        Ok(())
    }
}

fn sign_token(key: &SecretKey, host: Option<&str>, device: &str, expiry: u64) -> String {
    let resource = match host {
        Some(host) => format!("{host}/devices/{device}"),
        None => format!("devices/{device}"),
    };
    let resource = escape(&resource);
    let signature = key.sign(format!("{resource}\n{expiry}").as_bytes());
    let signature = escape(&base64::engine::general_purpose::STANDARD.encode(signature));
    format!("SharedAccessSignature sr={resource}&sig={signature}&se={expiry}")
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
    use node_auth::identity::sas;

    #[test]
    fn signed_token_round_trips() {
        let key = SecretKey(vec![7; 32]);
        for host in [None, Some("hub.test")] {
            let token = sas::parse(&sign_token(&key, host, "a:b@c", 4_102_444_800)).expect("a valid token");
            assert_eq!(
                token.resource,
                host.map_or(String::new(), |h| format!("{h}/")) + "devices/a:b@c"
            );
            assert_eq!(token.signature, key.sign(token.signed.as_bytes()));
        }
    }
}
