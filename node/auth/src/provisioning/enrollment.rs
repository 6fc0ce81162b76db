//! Finds the enrollment that authenticates a registrant, and the credentials that it assigns.

use actors::audit::AuditOrigin;
use actors::device::{Command, DeviceCredentials, SectionWrite, Thumbprint, TwinSection};
use actors::time::Timestamp;
use cluster::catalog::{EnrollmentGroup, Tenants};
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};

use super::{Registrant, Registrar};
use crate::tls::verify_with_ca;

/// The enrollment group that authenticated a registrant.
pub(super) struct EnrollmentMatch {
    pub(super) id: String,
    pub(super) group: EnrollmentGroup,
    /// The credentials to assign to the device.
    pub(super) credentials: DeviceCredentials,
    /// The actor recorded in the audit log.
    pub(super) by: AuditOrigin,
    /// The payload of the registration request.
    pub(super) request_payload: String,
}

impl Registrar {
    /// Finds the tenant's enrollment group that authenticates the registrant, and the credentials to assign. Either a
    /// key derived from the group's key for this ID signed the token, or one of the group's CAs issued the certificate
    /// for this ID.
    pub(super) fn enrollment(&self, registrant: &Registrant, now: Timestamp) -> Option<EnrollmentMatch> {
        let (id, group, credentials) = match &registrant.individual {
            Some(it) => {
                it.credentials
                    .verify(&registrant.proof, now, self.tolerance_secs)
                    .ok()?;
                (it.view.id.to_string(), it.as_group(), it.credentials.clone())
            }
            None => self.matching_group(registrant, now)?,
        };
        let by = AuditOrigin {
            who: format!("enrollment:{id}"),
            name: registrant.id.clone(),
            from: registrant.origin.0.clone(),
            node: self.backend.node(),
            what: registrant.audited_operation(),
            detail: String::new(),
        };
        Some(EnrollmentMatch {
            id,
            group,
            credentials,
            by,
            request_payload: registrant.request_payload.clone(),
        })
    }

    fn matching_group(
        &self,
        registrant: &Registrant,
        now: Timestamp,
    ) -> Option<(String, EnrollmentGroup, DeviceCredentials)> {
        let (catalog, protection) = (self.backend.catalog(), self.backend.key_protection());
        let tenant = registrant.scope.tenant;
        let mut groups = catalog.groups_of(tenant).filter(|(_, group)| group.enabled);
        groups.find_map(|(id, group)| {
            let group = group
                .with_plaintext_keys((tenant, id), protection)
                .map_err(|error| tracing::warn!(group = id, %error, "failed to unwrap the enrollment group's keys; skipping the group"))
                .ok()?;
            let credentials = match group.derive(&registrant.id) {
                Some(keys) => {
                    let authenticated = keys.verify(&registrant.proof, now, self.tolerance_secs);
                    authenticated.is_ok().then_some(keys)
                }
                None => certificate_credentials(&group, registrant, &self.backend.tenants().borrow()),
            }; credentials.map(|credentials| (id.to_owned(), group, credentials))
        })
    }
}

impl EnrollmentMatch {
    /// The writes that set the initial twin.
    pub(super) fn twin(&self) -> Vec<SectionWrite> {
        let sections = [
            (TwinSection::Desired, &self.group.desired),
            (TwinSection::Tags, &self.group.tags),
        ];
        let write = |(section, json): (TwinSection, &String)| SectionWrite::replace(section, json.clone());
        sections.into_iter().map(write).collect()
    }

    /// Attributes the command to the group in the audit log.
    pub(super) fn audited(&self, command: Command) -> Command {
        Command::Audited {
            by: Box::new(self.by.clone()),
            command: Box::new(command),
        }
    }
}

/// Returns thumbprints of the certificate and of its CA; the latter identifies renewals. A certificate that names
/// another tenant is rejected even if both tenants trust its issuer.
fn certificate_credentials(
    group: &EnrollmentGroup,
    registrant: &Registrant,
    tenants: &Tenants,
) -> Option<DeviceCredentials> {
    let own = registrant.chain.first()?;
    let is_ours = |name: &str| {
        tenants
            .get(registrant.scope.tenant)
            .is_some_and(|own| own.accepts_name(name))
    };
    let issued = |authority: &CertificateDer<'static>| {
        let subject = verify_with_ca(authority, &registrant.chain)?;
        let fits = subject.device.eq_ignore_ascii_case(&registrant.id) && subject.tenant.as_deref().is_none_or(is_ours);
        fits.then(|| DeviceCredentials::Thumbprints {
            primary: Some(Thumbprint(Sha256::digest(own).to_vec())),
            secondary: Some(Thumbprint(Sha256::digest(authority).to_vec())),
        })
    };
    let authorities = group.authorities.iter().map(|der| CertificateDer::from(der.clone()));
    authorities.into_iter().find_map(|authority| issued(&authority))
}

pub(super) fn is_renewal(presented: &DeviceCredentials, stored: &DeviceCredentials) -> bool {
    let authority = |credentials: &DeviceCredentials| match credentials {
        DeviceCredentials::Thumbprints { secondary, .. } => secondary.clone(),
        DeviceCredentials::Keys { .. }
        | DeviceCredentials::Issued(_)
        | DeviceCredentials::Authority
        | DeviceCredentials::Password(_) => None,
    };
    authority(presented).is_some() && authority(presented) == authority(stored)
}
