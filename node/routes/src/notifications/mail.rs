//! Sends email over SMTP.

use std::sync::Arc;
use std::time::Duration;

use lettre::address::Envelope;
use lettre::message::header::{ContentType, MIME_VERSION_1_0};
use lettre::message::Mailbox;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::{Address, AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor};
use node_auth::https;
use node_config::destinations::{is_loopback_host, Destination, DestinationTarget};
use rustls::RootCertStore;
use tokio::time::{sleep, timeout};

use crate::definition::truncate_error;
use crate::email_template::AlarmEmail;
use crate::sink::{unavailable_error, SinkError, RESPONSE_TIMEOUT};

/// Delays before each retry for a recipient that the server deferred while it accepted others.
const RETRY_DELAYS_SECS: [u64; 4] = [5, 60, 300, 900];

#[derive(Clone)]
pub struct Mailer {
    destination: Arc<Destination>,
    transport: AsyncSmtpTransport<Tokio1Executor>,
    from: Mailbox,
    to: Vec<Mailbox>,
    /// The entries of `to` that are not addresses. Every mail reports them as rejected.
    invalid: Vec<(String, SinkError)>,
}

/// The recipients that did not receive an email that others received.
#[derive(Default)]
pub struct PartialDelivery {
    pub recipients: Vec<(String, SinkError)>,
    message: Arc<[u8]>,
}

impl PartialDelivery {
    pub fn has_deferred(&self) -> bool {
        self.recipients.iter().any(|(_, failure)| is_temporary(failure))
    }
}

/// Describes the failed recipients. Returns `None` if there are none.
pub fn describe(recipients: &[(String, SinkError)]) -> Option<String> {
    let (address, failure) = recipients.first()?;
    let others = match recipients.len() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let reason = failure.clone().into_reason();
    Some(format!("delivered, except to {address}{others}: {reason}"))
}

impl Mailer {
    pub fn new(destination: Arc<Destination>) -> Result<Self, String> {
        let (DestinationTarget::Mail { server, tls }, Some(mail)) = (&destination.target, &destination.mail) else {
            return Err("the destination is not a mail server".to_owned());
        };
        let (mut to, mut invalid) = (Vec::new(), Vec::new());
        for text in &mail.to {
            match parse_mailbox(text) {
                Ok(mailbox) => to.push(mailbox),
                Err(reason) => invalid.push((text.clone(), SinkError::Rejected(reason))),
            }
        }
        if let Some((_, failure)) = invalid.first().filter(|_| to.is_empty()) {
            return Err(failure.clone().into_reason());
        }
        let host = server.host();
        // A local server needs no TLS, unless `ca_file` says how to verify it.
        let is_plain = destination.plaintext || (is_loopback_host(&host) && destination.roots.is_none());
        let tls = match (*tls, is_plain) {
            (true, _) => Tls::Wrapper(tls_parameters(&host, &destination)?),
            (false, true) => Tls::None,
            (false, false) => Tls::Required(tls_parameters(&host, &destination)?),
        };
        let builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&*host)
            .port(server.port())
            .timeout(Some(RESPONSE_TIMEOUT))
            .tls(tls);
        let builder = match (&destination.user, &destination.secret) {
            (Some(user), Some(secret)) => {
                let password = String::from_utf8_lossy(&secret.0).into_owned();
                builder.credentials(Credentials::new(user.clone(), password))
            }
            _ => builder,
        };
        Ok(Self {
            destination: destination.clone(),
            transport: builder.build(),
            from: parse_mailbox(&mail.from)?,
            to,
            invalid,
        })
    }

    /// `id` is stable for the same notifications, so that mail clients can detect duplicates.
    ///
    /// # Errors
    /// No recipient received the email.
    pub async fn send(&self, id: &str, email: AlarmEmail) -> Result<PartialDelivery, SinkError> {
        let addresses = self.to.iter().map(|to| to.email.clone()).collect();
        let envelope = Envelope::new(Some(self.from.email.clone()), addresses);
        let mut message = Message::builder()
            .envelope(envelope.expect("it has a recipient"))
            .from(self.from.clone())
            .subject(email.subject)
            .message_id(Some(format!("<{id}@holdfast>")))
            .header(MIME_VERSION_1_0)
            .header(ContentType::TEXT_PLAIN);
        // A non-ASCII address in the header would make every copy depend on SMTPUTF8.
        for to in self.to.iter().filter(|to| to.email.to_string().is_ascii()) {
            message = message.to(to.clone());
        }
        let message = message.body(email.text);
        let message = message.map_err(|error| SinkError::Rejected(error.to_string()))?;
        let bytes = message.formatted();
        let mut partial = match self.submit(message.envelope(), &bytes).await {
            Ok(()) => PartialDelivery::default(),
            Err(error) if error.may_concern_recipient && self.to.len() > 1 => self.submit_separately(bytes).await?,
            Err(error) => return Err(error.failure),
        };
        partial.recipients.extend(self.invalid.iter().cloned());
        Ok(partial)
    }

    /// One rejected recipient fails the whole transaction. Succeeds if the server accepts any recipient.
    async fn submit_separately(&self, message: Vec<u8>) -> Result<PartialDelivery, SinkError> {
        let mut recipients = Vec::new();
        let mut outage: Option<SinkError> = None;
        for to in &self.to {
            let failure = match outage.clone() {
                Some(failure) => failure,
                None => match self.submit_to(&to.email, &message).await {
                    Ok(()) => continue,
                    Err(error) => {
                        outage = (!error.may_concern_recipient).then(|| error.failure.clone());
                        error.failure
                    }
                },
            };
            recipients.push((to.email.to_string(), failure));
        }
        if recipients.len() == self.to.len() {
            // The mail itself is rejected only if no failure is temporary.
            let temporary = recipients.iter().position(|(_, failure)| is_temporary(failure));
            return Err(recipients.swap_remove(temporary.unwrap_or(0)).1);
        }
        let message = message.into();
        Ok(PartialDelivery { recipients, message })
    }

    /// Retries for the recipients with a temporary failure.
    ///
    /// # Errors
    /// Names a recipient that still lacks the mail after the last retry.
    pub async fn retry_deferred(&self, partial: PartialDelivery) -> Result<(), String> {
        let mut failed = partial.recipients;
        failed.retain(|(_, failure)| is_temporary(failure));
        for secs in RETRY_DELAYS_SECS {
            if !failed.iter().any(|(_, failure)| is_temporary(failure)) {
                break;
            }
            sleep(Duration::from_secs(secs)).await;
            for (recipient, failure) in std::mem::take(&mut failed) {
                let Some(address) = recipient.parse::<Address>().ok().filter(|_| is_temporary(&failure)) else {
                    failed.push((recipient, failure));
                    continue;
                };
                if let Err(error) = self.submit_to(&address, &partial.message).await {
                    failed.push((recipient, error.failure));
                }
            }
        }
        describe(&failed).map_or(Ok(()), Err)
    }

    async fn submit_to(&self, recipient: &Address, message: &[u8]) -> Result<(), SubmitError> {
        let envelope = Envelope::new(Some(self.from.email.clone()), vec![recipient.clone()]);
        self.submit(&envelope.expect("it has a recipient"), message).await
    }

    async fn submit(&self, envelope: &Envelope, message: &[u8]) -> Result<(), SubmitError> {
        // The transport's own timeout covers only the connection.
        let (code, reason) = match timeout(RESPONSE_TIMEOUT, self.transport.send_raw(envelope, message)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => {
                let reason = truncate_error(self.destination.redact(&format!("SMTP failed: {error}")));
                (error.status().map(|code| code.to_string()).unwrap_or_default(), reason)
            }
            Err(_) => (String::new(), "timed out waiting for the mail server".to_owned()),
        };
        // 53x and 454 concern authentication or TLS, and so every mail.
        let is_rejected = code.starts_with('5') && !code.starts_with("53");
        // Without a code: the client does not send a non-ASCII address to a server that lacks this extension.
        let is_permanent = is_rejected || (code.is_empty() && reason.contains("SMTPUTF8"));
        Err(SubmitError {
            may_concern_recipient: is_permanent || matches!(code.as_str(), "450" | "451" | "452" | "455"),
            failure: if is_permanent {
                SinkError::Rejected(reason)
            } else {
                unavailable_error(reason)
            },
        })
    }
}

struct SubmitError {
    failure: SinkError,
    may_concern_recipient: bool,
}

/// Also accepts a display name that RFC 5322 would quote, as in `Doe, John <john@example.com>`.
fn parse_mailbox(text: &str) -> Result<Mailbox, String> {
    let with_unquoted_name = || {
        let (name, address) = text.strip_suffix('>')?.split_once('<')?;
        // Otherwise the "name" is another recipient.
        let name = Some(name.trim()).filter(|name| !name.contains('@'))?;
        Some(Mailbox::new(Some(name.to_owned()), address.trim().parse().ok()?))
    };
    let mailbox = text.parse().ok().or_else(with_unquoted_name);
    mailbox.ok_or_else(|| format!("{text:?} is not one valid mail address"))
}

fn is_temporary(failure: &SinkError) -> bool {
    !matches!(failure, SinkError::Rejected(_))
}

fn tls_parameters(host: &str, destination: &Destination) -> Result<TlsParameters, String> {
    let roots = match &destination.roots {
        Some(roots) => roots.clone(),
        None => https::roots(None)?,
    };
    // System trust stores often contain unusable certificates, which are skipped.
    let mut usable = RootCertStore::empty();
    let mut builder = TlsParameters::builder(host.to_owned()).certificate_store(CertificateStore::None);
    for root in roots {
        if usable.add(root.clone()).is_ok() {
            let root = Certificate::from_der(root.to_vec()).map_err(|error| error.to_string())?;
            builder = builder.add_root_certificate(root);
        }
    }
    builder.build_rustls().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_display_name_needs_no_quotes() {
        for (text, expected) in [
            ("j@example.com", Some("j@example.com")),
            ("Doe, John <j@example.com>", Some("j@example.com")),
            ("Jürgen (Ops) <j@example.com>", Some("j@example.com")),
            ("a@example.com, b@example.com", None),
            ("a@example.com, B <b@example.com>", None),
            ("ops@example..com", None),
        ] {
            let address = parse_mailbox(text).ok().map(|mailbox| mailbox.email.to_string());
            assert_eq!(address.as_deref(), expected, "{text}");
        }
    }
}
