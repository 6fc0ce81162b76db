//! Sends mail over SMTP.

use node_base::destinations::{is_here, Destination, Place};
use node_base::https;
use node_base::letter::Letter;
use rustls::RootCertStore;
use tokio::time::timeout;
use tracing::warn;

use lettre::address::Envelope;
use lettre::message::header::ContentType;
use lettre::message::Mailbox;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor};

use crate::outlet::{away, Failure, ANSWER_DEADLINE};

pub struct Mailer {
    transport: AsyncSmtpTransport<Tokio1Executor>,
    from: Mailbox,
    to: Vec<Mailbox>,
}

impl Mailer {
    /// # Errors
    /// Why no mail can be sent.
    pub fn new(destination: &Destination) -> Result<Self, String> {
        let (Place::Mail { server, tls }, Some(mail)) = (&destination.place, &destination.mail) else {
            return Err("it is no mail server".to_owned());
        };
        let address = |text: &String| text.parse().map_err(|error| format!("{text:?} is no address: {error}"));
        let host = server.host();
        let tls = match (*tls, is_here(&host) || destination.plaintext) {
            (true, _) => Tls::Wrapper(believing(&host, destination)?),
            (false, true) => Tls::None,
            (false, false) => Tls::Required(believing(&host, destination)?),
        };
        let builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&*host)
            .port(server.port())
            .timeout(Some(ANSWER_DEADLINE))
            .tls(tls);
        let builder = match (&destination.user, &destination.secret) {
            (Some(user), Some(secret)) => {
                let password = String::from_utf8_lossy(&secret.0).into_owned();
                builder.credentials(Credentials::new(user.clone(), password))
            }
            _ => builder,
        };
        Ok(Self {
            transport: builder.build(),
            from: address(&mail.from)?,
            to: mail.to.iter().map(address).collect::<Result<_, _>>()?,
        })
    }

    /// `id`: the same for the same notices, so that mail programs can tell.
    ///
    /// # Errors
    /// The server has not taken it.
    pub async fn send(&self, id: &str, letter: Letter) -> Result<(), Failure> {
        let mut message = Message::builder()
            .from(self.from.clone())
            .subject(letter.subject)
            .message_id(Some(format!("<{id}@holdfast>")))
            .header(ContentType::TEXT_PLAIN);
        for to in &self.to {
            message = message.to(to.clone());
        }
        let message = message.body(letter.text);
        let message = message.map_err(|error| Failure::Refused(error.to_string()))?;
        let bytes = message.formatted();
        match self.submit(message.envelope(), &bytes).await {
            Err(Failure::Refused(_)) if self.to.len() > 1 => self.submit_separately(&bytes).await,
            submitted => submitted,
        }
    }

    /// One rejected recipient fails the whole transaction. Succeeds if the server accepts any recipient.
    async fn submit_separately(&self, message: &[u8]) -> Result<(), Failure> {
        let mut rejected = Vec::new();
        for to in &self.to {
            let envelope = Envelope::new(Some(self.from.email.clone()), vec![to.email.clone()]);
            match self
                .submit(&envelope.map_err(|error| away(error.to_string()))?, message)
                .await
            {
                Err(Failure::Refused(reason)) => rejected.push((to, reason)),
                submitted => submitted?,
            }
        }
        if rejected.len() == self.to.len() {
            return Err(Failure::Refused(rejected.swap_remove(0).1));
        }
        for (recipient, reason) in rejected {
            warn!(%recipient, reason, "failed to send a notification to one recipient; the others received it");
        }
        Ok(())
    }

    async fn submit(&self, envelope: &Envelope, message: &[u8]) -> Result<(), Failure> {
        // The transport's own timeout covers only the connection.
        let submitted = timeout(ANSWER_DEADLINE, self.transport.send_raw(envelope, message)).await;
        let submitted = submitted.map_err(|_| away("the mail server does not answer in time"))?;
        submitted.map(drop).map_err(|error| {
            let told = std::error::Error::source(&error).map(|source| format!(": {source}"));
            let why = format!("the mail server does not take it: {error}{}", told.unwrap_or_default());
            let code = error.status().map(|code| code.to_string());
            // 53x is about who we are, which somebody will put right.
            match code.filter(|code| code.starts_with('5') && !code.starts_with("53")) {
                Some(_) => Failure::Refused(why),
                None => away(why),
            }
        })
    }
}

fn believing(host: &str, destination: &Destination) -> Result<TlsParameters, String> {
    let roots = match &destination.roots {
        Some(roots) => roots.clone(),
        None => https::roots(None)?,
    };
    // Among those of a whole system are always some that nobody can use any more.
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
