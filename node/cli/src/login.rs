//! `holdfast login` and `logout`: single sign-on with the device flow. The token is saved for each URL, and later
//! commands use it unless they are given another.

use std::time::{Duration, Instant};

use clap::Args;
use node_api::client::{ApiClient, ClientError};
use node_api::oidc::DeviceLoginPollBody;
use node_api::tokens::ApiTokenView;
use node_auth::access::permission::AccessRole;
use serde_json::json;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::saved_login::{self, SavedLogin};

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
    let urls = urls(&args.target)?;
    for url in &urls {
        node_auth::https::service_url(url).map_err(|reason| CliError::new(Exit::Usage, format!("--url {reason}")))?;
        if !args.print_token && saved_login::token_file(url).is_none() {
            return Err(CliError::new(Exit::Usage, "neither HOME nor XDG_CONFIG_HOME is set")
                .advise("set one, or pass --print-token"));
        }
    }
    let url = urls.join(",");
    // These endpoints ignore the token.
    let client = node_local::http_client::api_client(urls.clone(), "anonymous", args.target.ca.as_deref())?;
    let mut view = sign_in(&client, args.target.0.tenant).await?;
    if !args.print_token {
        let token = view.token.take().unwrap_or_default();
        SavedLogin { token, urls }.save()?;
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
            advice: "see docs/security/sso.md".to_owned(),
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
    let (url, mut was_signed_in) = (urls(&target)?.join(","), false);
    while let Some(saved) = saved_login::newest(&url) {
        let client = node_local::http_client::api_client(saved.urls.clone(), &saved.token, target.ca.as_deref())?;
        match client.sign_out().await {
            Err(error) if !matches!(error.status(), Some(401 | 403)) => return Err(error.into()),
            _ => saved.delete()?,
        }
        was_signed_in = true;
    }
    match output {
        OutputMode::Json => output::json(&json!({ "url": url, "signed_out": was_signed_in })),
        OutputMode::Table => output::line(&format!(
            "{} {url}",
            if was_signed_in {
                "signed out of"
            } else {
                "not signed in to"
            }
        )),
    }
    Ok(())
}

fn urls(target: &ClusterTarget) -> Result<Vec<String>, CliError> {
    let local = || Some(vec![client(target).ok()?.endpoints().first()?.url.clone()]);
    let listed = Some(target.1.clone()).filter(|urls| !urls.is_empty());
    listed
        .or_else(local)
        .ok_or_else(|| CliError::new(Exit::Usage, "no cluster was given").advise("pass --url, or set HOLDFAST_URL"))
}
