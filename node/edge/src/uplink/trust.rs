//! Fetches the trust settings, and renews the edge's server certificate.

use std::collections::BTreeSet;

use actors::time::Timestamp;
use cluster::api::digest_of;
use node_auth::tls::edge_ca::{hosts_of, with_loopback, LIFETIME_DAYS};
use node_auth::tls::CertificateInfo;
use serde::de::DeserializeOwned;

use super::site_trust::{expiry, SiteTrust};
use super::EdgeUplink;
use crate::protocol::{EdgeError, EdgeRequest};
use crate::trust_protocol::{TrustRequest, TrustSettings};
use crate::Result;

const DAY_MS: u64 = 86_400_000;
/// The age at which the certificate is renewed. Most of its lifetime is left for an outage.
const RENEWAL_DAYS: u64 = 30;
const EXPIRY_WARNING_DAYS: u64 = 30;

impl EdgeUplink {
    /// With `is_due`, asks upstream for changes.
    ///
    /// # Errors
    /// Only if the settings could not be fetched. Other failures become problems, and are retried at the next resync.
    pub(super) async fn sync_trust(&self, is_due: bool) -> Result<()> {
        let Some(site) = &self.settings.trust else {
            return Ok(());
        };
        if is_due {
            let digest = site.settings().map_or(0, |settings| digest_of(&settings));
            match self.request_trust(TrustRequest::Settings { digest }).await {
                Ok(changed) => {
                    if let Some(settings) = changed {
                        tracing::info!("the trust settings have changed");
                        site.set_settings(settings);
                    }
                    let renewed = self.renew_certificate(site).await;
                    self.track("renew the edge's certificate", renewed);
                }
                // Upstream has not been upgraded yet.
                Err(EdgeError::Invalid(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.store_trust(site).await;
        Ok(())
    }

    pub(super) async fn store_trust(&self, site: &SiteTrust) {
        site.set_time(self.best_time(), node_base::clock::now());
        let saved = site.save().await;
        self.track("store the trust settings", saved);
    }

    pub(super) async fn request_trust<T: DeserializeOwned>(&self, request: TrustRequest) -> Result<T> {
        self.request(EdgeRequest::Trust(request)).await
    }

    async fn renew_certificate(&self, site: &SiteTrust) -> Result<()> {
        let Some((settings, (certificate, public_key))) = site.settings().zip(site.certificate()) else {
            return Ok(());
        };
        if needs_renewal(&certificate, &settings, self.best_time()) {
            let renewed: Vec<u8> = self.request_trust(TrustRequest::Certify { public_key }).await?;
            site.install_certificate(&renewed).await?;
        }
        Ok(())
    }

    pub(super) fn certificate_problem(&self) -> Option<String> {
        let expires_at = self.settings.trust.as_ref()?.report().expires_at?;
        (expires_at < self.best_time().plus_millis(EXPIRY_WARNING_DAYS * DAY_MS)).then(|| {
            format!(
                "the edge's certificate is valid only until {expires_at}; upstream renews only those that it has \
                 issued, so restore the uplink or replace tls.cert_file"
            )
        })
    }
}

/// A certificate from another CA is never replaced, because the devices may trust only that CA.
fn needs_renewal(certificate: &CertificateInfo, settings: &TrustSettings, now: Timestamp) -> bool {
    let is_from_root = CertificateInfo::read(&settings.root).is_ok_and(|root| root.subject == certificate.issuer);
    let is_old = expiry(certificate) < now.plus_millis((LIFETIME_DAYS - RENEWAL_DAYS) * DAY_MS);
    let has_hosts = BTreeSet::from_iter(hosts_of(certificate)) == BTreeSet::from_iter(with_loopback(&settings.hosts));
    is_from_root && (is_old || !has_hosts)
}

#[cfg(test)]
mod tests {
    use node_auth::tls::edge_ca::{generate_key, EdgeCa};

    use super::*;

    #[test]
    fn only_an_outdated_certificate_from_the_same_root_is_renewed() {
        let (issued_at, ca) = (Timestamp(1_800_000_000_000), |seed| {
            EdgeCa::derive("plant-7", &[seed; 32]).unwrap()
        });
        let hosts = ["edge.test".to_owned(), "fd00::7".to_owned()];
        let der = ca(1).issue(("plant-7", &hosts), &generate_key().unwrap().1, issued_at);
        let certificate = CertificateInfo::read(&der.unwrap()).unwrap();
        for (seed, host_count, days, expected) in [
            (1, 2, 0, false),
            (1, 2, 29, false),
            (1, 2, 31, true),
            (1, 2, 1_000, true),
            (1, 1, 0, true),
            (2, 1, 1_000, false),
        ] {
            let settings = TrustSettings {
                root: ca(seed).root().unwrap(),
                hosts: hosts[..host_count].to_vec(),
                ..TrustSettings::default()
            };
            let is_due = needs_renewal(&certificate, &settings, issued_at.plus_millis(days * DAY_MS));
            assert_eq!(is_due, expected, "{seed} {host_count} {days}");
        }
    }
}
