//! `holdfast login` and `logout`: single sign-on with the device flow. The token is saved for the URL, and later
//! commands use it unless they are given another.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, fs};

use clap::Args;
use node_api::client::{ApiClient, ClientError};
use node_api::oidc::DeviceLoginPollBody;
use node_api::tokens::ApiTokenView;
use node_auth::access::permission::AccessRole;
use node_local::directory::write_private;
use serde_json::json;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  export HOLDFAST_URL=https://holdfast.example.com:8443\n  holdfast login\n  holdfast status"
)]
pub struct LoginArgs {
    /// Print the token instead of saving it in ~/.config/holdfast
    #[arg(long)]
    print_token: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn login(args: LoginArgs, output: OutputMode) -> Result<(), CliError> {
    let url = url(&args.target)?;
    node_auth::https::service_url(&url).map_err(|reason| CliError::new(Exit::Usage, format!("--url {reason}")))?;
    let no_home = || {
        CliError::new(Exit::Usage, "neither HOME nor XDG_CONFIG_HOME is set").advise("set one, or pass --print-token")
    };
    let file = (!args.print_token)
        .then(|| token_file(&url).ok_or_else(no_home))
        .transpose()?;
    // These endpoints ignore the token.
    let client = node_local::http_client::api_client(vec![url.clone()], "anonymous", args.target.ca.as_deref())?;
    let mut view = sign_in(&client, args.target.0.tenant).await?;
    if let Some(file) = file {
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(file.parent().unwrap_or(&file));
        created.map_err(|error| CliError::disk(format!("failed to write {}", file.display()), &error))?;
        write_private(&file, view.token.take().unwrap_or_default().as_bytes())?;
    }
    let role = AccessRole::parse(&view.role).map_or(&*view.role, |role| role.display_name());
    let scope = view
        .tenant
        .as_ref()
        .map_or("the cluster".to_owned(), |tenant| format!("tenant {tenant}"));
    match (output, &view.token) {
        (OutputMode::Json, _) => output::json(&json!(view)),
        (OutputMode::Table, Some(token)) => output::line(token),
        (OutputMode::Table, None) => output::line(&format!(
            "signed in to {url} as {}, {role} of {scope}, until {}",
            view.name, view.expires_at
        )),
    }
    Ok(())
}

async fn sign_in(client: &ApiClient, tenant: Option<String>) -> Result<ApiTokenView, CliError> {
    let failed = |error: ClientError| match error.status() {
        Some(_) => CliError {
            message: "the sign-in failed".to_owned(),
            advice: "see docs/sso.md".to_owned(),
            ..error.into()
        },
        None => error.into(),
    };
    let started = client.start_device_login().await.map_err(failed)?.body;
    let address = started.verification_uri_complete.unwrap_or(started.verification_uri);
    output::warn(
        &format!("To sign in, open {address} and confirm the code {}", started.user_code).replace(char::is_control, ""),
    );
    let body = DeviceLoginPollBody {
        device_code: started.device_code,
        tenant,
    };
    let (since, mut interval) = (Instant::now(), started.interval);
    while since.elapsed().as_secs() < started.expires_in {
        tokio::time::sleep(Duration::from_secs(interval)).await;
        match client.poll_device_login(&body).await {
            Ok(response) => match response.body.token {
                Some(token) => return Ok(token),
                None => interval += if response.body.slow_down { 5 } else { 0 },
            },
            Err(error) if matches!(error.status(), None | Some(429 | 503)) => {
                output::warn(&format!("warning: {error}; retrying"))
            }
            Err(error) => return Err(failed(error)),
        }
    }
    Err(CliError::new(Exit::Unavailable, "the code has expired").advise("run `holdfast login` again"))
}

pub async fn logout(target: ClusterTarget, output: OutputMode) -> Result<(), CliError> {
    let url = url(&target)?;
    let saved = token_file(&url).zip(saved_token(&url));
    if let Some((file, token)) = &saved {
        match node_local::http_client::api_client(vec![url.clone()], token, target.ca.as_deref())?
            .sign_out()
            .await
        {
            Err(error) if !matches!(error.status(), Some(401 | 403)) => return Err(error.into()),
            _ => fs::remove_file(file)
                .map_err(|error| CliError::disk(format!("failed to delete {}", file.display()), &error))?,
        }
    }
    match output {
        OutputMode::Json => output::json(&json!({ "url": url, "signed_out": saved.is_some() })),
        OutputMode::Table => output::line(&format!(
            "{} {url}",
            if saved.is_some() {
                "signed out of"
            } else {
                "not signed in to"
            }
        )),
    }
    Ok(())
}

pub(crate) fn saved_token(url: &str) -> Option<String> {
    Some(fs::read_to_string(token_file(url)?).ok()?.trim().to_owned())
}

fn url(target: &ClusterTarget) -> Result<String, CliError> {
    let local = || Some(client(target).ok()?.endpoints().first()?.url.clone());
    target
        .url
        .clone()
        .or_else(local)
        .ok_or_else(|| CliError::new(Exit::Usage, "no cluster was given").advise("pass --url, or set HOLDFAST_URL"))
}

/// One file per scheme, host and port, so that a token is never sent elsewhere.
fn token_file(url: &str) -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let config = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
    let url = reqwest::Url::parse(url).ok()?;
    Some(config.join(format!(
        "holdfast/tokens/{}_{}_{}",
        url.scheme(),
        url.host_str()?,
        url.port_or_known_default()?
    )))
}
