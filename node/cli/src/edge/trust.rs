//! `edge trust`: shows and changes the certificate of an edge, and what it may do on behalf of devices.

use clap::Args;
use node_api::edge_trust::{EdgeTrustBody, EdgeTrustView};

use super::{print, NamedEdge};
use crate::device::client;
use crate::failure::CliError;
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct EdgeTrustArgs {
    #[command(flatten)]
    edge: NamedEdge,
    /// Replace the names and IP addresses in the edge's certificate; may be repeated
    #[arg(long = "host", value_name = "HOST", value_parser = value_parsers::trimmed)]
    hosts: Vec<String>,
    /// Let the edge register new devices that present a certificate, whose key upstream cannot verify
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    provision_certificates: Option<bool>,
    /// Print only the root certificate that its devices must trust
    #[arg(long)]
    pem: bool,
}

pub async fn run(args: EdgeTrustArgs, mode: OutputMode) -> Result<(), CliError> {
    let (client, name) = (client(&args.edge.target)?, &args.edge.name);
    let body = EdgeTrustBody {
        hosts: Some(args.hosts).filter(|hosts| !hosts.is_empty()),
        provisions_certificates: args.provision_certificates,
    };
    let response = if body.hosts.is_some() || body.provisions_certificates.is_some() {
        // A token may be allowed to change the hosts, but not to read them.
        let before = client.edge_trust(name).await.ok().map(|it| it.body.hosts);
        let response = client.update_edge_trust(name, &body).await?;
        if body.hosts.is_some() {
            warn_of_removed_hosts(before, &response.body.hosts);
        }
        response
    } else {
        client.edge_trust(name).await?
    };
    print(response, mode, if args.pem { root } else { summary });
    Ok(())
}

fn warn_of_removed_hosts(before: Option<Vec<String>>, hosts: &[String]) {
    let mut removed = before.unwrap_or_else(|| vec!["any other hosts".to_owned()]);
    removed.retain(|host| !hosts.contains(host));
    if !removed.is_empty() {
        output::warn(&format!(
            "warning: removed {} from the edge's certificate, so devices can no longer connect there; to keep a host, \
             repeat the command with --host for each one",
            removed.join(", ")
        ));
    }
}

fn root(trust: &EdgeTrustView) {
    trust.ca.lines().for_each(output::line);
}

fn summary(trust: &EdgeTrustView) {
    let field = |name: &str, value: &str| output::line(&format!("{name:<15}{value}"));
    field("edge", &trust.name);
    field(
        "hosts",
        &[&trust.hosts[..], &["loopback".to_owned()]].concat().join(", "),
    );
    let issuer = if trust.has_site_certificate {
        "from a CA on site; upstream neither renews it nor passes its trust on to new hardware"
    } else {
        "from the edge's CA upstream, which --pem prints"
    };
    field("certificate", issuer);
    field("valid until", trust.certificate_expires_at.as_deref().unwrap_or("-"));
    let provisions = if trust.provisions_certificates {
        "its own devices, and new devices with a key or a certificate"
    } else {
        "its own devices, and new devices with a key"
    };
    field("provisions", provisions);
    if let Some(count @ 1..) = trust.site_device_cas {
        field(
            "device CAs",
            &format!("those of upstream, and {count} configured on site"),
        );
    }
}
