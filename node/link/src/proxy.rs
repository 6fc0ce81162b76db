//! Opens a TCP connection through an HTTP proxy with CONNECT.

use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const RESPONSE_BYTES_MAX: usize = 16 * 1024;

#[derive(Clone, PartialEq, Eq)]
pub struct HttpProxy {
    /// `host:port`
    address: String,
    /// `user:password` in Base64.
    credentials: Option<String>,
}

impl HttpProxy {
    /// Parses `[http://][user:password@]host[:port]`.
    ///
    /// # Errors
    /// Returns the reason, which never quotes the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim().trim_start_matches("http://").trim_end_matches('/');
        let (credentials, address) = text
            .rsplit_once('@')
            .map_or((None, text), |(user, address)| (Some(user), address));
        let authority = address
            .parse::<http::uri::Authority>()
            .ok()
            .filter(|_| !text.contains("://"));
        let authority = authority.ok_or(
            "the proxy must be http://[USER:PASSWORD@]HOST:PORT; SOCKS and TLS to the proxy are not supported",
        )?;
        Ok(Self {
            address: format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80)),
            credentials: credentials
                .map(|text| STANDARD.encode(percent_encoding::percent_decode_str(text).collect::<Vec<u8>>())),
        })
    }

    /// The proxy that `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY` select for a URL.
    pub(crate) fn from_environment(host: &str, is_tls: bool) -> Result<Option<Self>, String> {
        let variable = |name: &str| {
            [name.to_lowercase(), name.to_owned()]
                .into_iter()
                .find_map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()))
        };
        let proxy = variable(if is_tls { "HTTPS_PROXY" } else { "HTTP_PROXY" }).or_else(|| variable("ALL_PROXY"));
        proxy
            .filter(|_| !is_excluded(host, &variable("NO_PROXY").unwrap_or_default()))
            .map(|text| Self::parse(&text))
            .transpose()
    }

    /// `target` is `host:port`.
    pub(crate) async fn connect(&self, target: &str) -> Result<TcpStream, String> {
        let failed = |error: std::io::Error| format!("the proxy {} failed: {error}", self.address);
        let mut socket = TcpStream::connect(&self.address).await.map_err(failed)?;
        let authorization = self
            .credentials
            .as_ref()
            .map(|it| format!("Proxy-Authorization: Basic {it}\r\n"));
        let request = format!(
            "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n",
            authorization.unwrap_or_default()
        );
        socket.write_all(request.as_bytes()).await.map_err(failed)?;
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") && head.len() < RESPONSE_BYTES_MAX {
            head.push(socket.read_u8().await.map_err(failed)?);
        }
        let status = String::from_utf8_lossy(&head)
            .split_whitespace()
            .nth(1)
            .and_then(|status| status.parse::<u16>().ok());
        match status {
            Some(200..=299) => Ok(socket),
            Some(407) => Err(format!(
                "the proxy {} requires a valid user name and password (407)",
                self.address
            )),
            Some(status) => Err(format!(
                "the proxy {} rejected CONNECT {target} with status {status}",
                self.address
            )),
            None => Err(format!("{} is not an HTTP proxy", self.address)),
        }
    }
}

fn is_excluded(host: &str, list: &str) -> bool {
    let (host, list) = (format!(".{}", host.to_lowercase()), list.to_lowercase());
    let mut entries = list.split([',', ' ']).filter(|entry| !entry.is_empty());
    entries.any(|entry| entry == "*" || host.ends_with(&format!(".{}", entry.trim_start_matches(['*', '.']))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_urls_are_read_as_curl_reads_them() {
        let parts = |text| HttpProxy::parse(text).ok().map(|it| (it.address, it.credentials));
        assert_eq!(parts("proxy:3128"), Some(("proxy:3128".into(), None)));
        assert_eq!(
            parts("http://a:p%40@[::1]:8/\n"),
            Some(("[::1]:8".into(), Some(STANDARD.encode("a:p@"))))
        );
        assert_eq!([parts("socks5://a:b@proxy:1"), parts("")], [None, None]);
        assert!(
            is_excluded("EU.example.com", "localhost, .example.com") && !is_excluded("notexample.com", "example.com")
        );
    }
}
