//! `--password-file` of `holdfast device create` and `device update`.

use std::path::Path;

use node_api::credentials::DevicePassword;

use crate::failure::{CliError, Exit};
use crate::{output, secret_input};

pub(super) fn read(file: &Path) -> Result<DevicePassword, CliError> {
    let password = parse(&secret_input::read("password", file)?).map_err(|reason| {
        CliError::new(Exit::BadInput, format!("the password in {} {reason}", file.display()))
            .advise("write the password on one line; nothing was changed")
    })?;
    // The `echo` of Windows includes the space before `>`.
    if password.0.trim() != password.0 {
        output::warning("the password begins or ends with a space, which the device must send too");
    }
    Ok(password)
}

/// Only line breaks are removed, because a password may contain spaces and quotes.
fn parse(text: &str) -> Result<DevicePassword, String> {
    let password = DevicePassword(text.trim_matches(['\r', '\n']).to_owned());
    password.check().map(|()| password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_surrounding_line_breaks_are_removed() {
        for (text, expected) in [
            ("x", Some("x")),
            ("pässwörd\r\n\r\n", Some("pässwörd")),
            (" \"Bearer a\" \n", Some(" \"Bearer a\" ")),
            ("\r\n", None),
            ("user\npassword\n", None),
        ] {
            assert_eq!(parse(text).ok().map(|it| it.0).as_deref(), expected, "{text:?}");
        }
    }
}
