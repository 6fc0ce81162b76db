//! `--login` and `--login-token-file` of `holdfast device create` and `device update`.

use std::path::PathBuf;

use clap::Args;
use node_api::devices::LoginToken;

use crate::failure::CliError;
use crate::secret_input;

#[derive(Args, Clone, Debug)]
pub struct DeviceLoginArgs {
    /// MQTT user name that identifies the device if its client id does not
    #[arg(long, value_name = "NAME", value_parser = crate::value_parsers::trimmed)]
    pub(super) login: Option<String>,
    /// File with a secret user name that logs the device in without a password, such as a ThingsBoard access token; `-`
    /// is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "login")]
    login_token_file: Option<PathBuf>,
}

impl DeviceLoginArgs {
    pub(super) fn token(&self) -> Result<Option<LoginToken>, CliError> {
        let Some(file) = &self.login_token_file else {
            return Ok(None);
        };
        let text = secret_input::read("login token", file)?;
        Ok(Some(LoginToken(text.trim().to_owned())))
    }
}
