//! Keeps other web sites out. [`Access::check`] runs before every response, and before the host's gate.

use std::net::IpAddr;

use http::uri::Authority;
use http::{Method, Request, StatusCode, header};

/// Why a request is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denied {
    #[error("The console is read-only: use GET.")]
    Method,
    #[error("Unknown host name. Use an IP address, or add the name to the setting console.allowed_hosts.")]
    HostName,
    #[error("Other sites may not use the console's API.")]
    CrossSite,
}

impl Denied {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::HostName | Self::CrossSite => StatusCode::FORBIDDEN,
        }
    }
}

/// Who may view the console.
pub(crate) struct Access {
    names: Vec<String>,
}

impl Access {
    /// `names` may have ports, which are ignored: tunnels and proxies change them.
    pub(crate) fn new(names: &[String]) -> Self {
        let names = names.iter().map(String::as_str).chain(["localhost"]);
        Self {
            names: names.filter_map(host_of).collect(),
        }
    }

    pub(crate) fn check<B>(&self, request: &Request<B>) -> Result<(), Denied> {
        let text = |name: &str| request.headers().get(name)?.to_str().ok();
        // DNS rebinding needs a name that the attacker controls, so addresses are safe.
        let host = text(header::HOST.as_str()).and_then(host_of);
        if !host.is_some_and(|host| host.parse::<IpAddr>().is_ok() || self.names.contains(&host)) {
            return Err(Denied::HostName);
        }
        if text("sec-fetch-site") == Some("cross-site") && request.uri().path() != "/" {
            return Err(Denied::CrossSite);
        }
        match *request.method() {
            Method::GET | Method::HEAD => Ok(()),
            _ => Err(Denied::Method),
        }
    }
}

fn host_of(text: &str) -> Option<String> {
    let authority: Authority = text.parse().ok().filter(|_| !text.contains('@'))?;
    Some(
        authority
            .host()
            .trim_matches(['[', ']'])
            .trim_end_matches('.')
            .to_ascii_lowercase(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_known_names_pass() {
        let access = Access::new(&["db.example:7420".to_owned()]);
        let check = |host| access.check(&Request::get("/").header("host", host).body(()).unwrap());
        for host in ["127.0.0.1:80", "[::1]:80", "localhost", "DB.example.:9"] {
            assert_eq!(check(host), Ok(()), "{host}");
        }
        for host in [
            "",
            "other.example",
            "127.0.0.1.example",
            "localhost.example",
            "a@localhost",
        ] {
            assert_eq!(check(host), Err(Denied::HostName), "{host}");
        }
        assert_eq!(access.check(&Request::new(())), Err(Denied::HostName));
    }

    #[test]
    fn other_sites_may_only_link_to_the_page() {
        let check = |path| {
            let request = Request::get(path)
                .header("host", "localhost")
                .header("sec-fetch-site", "cross-site");
            Access::new(&[]).check(&request.body(()).unwrap())
        };
        assert_eq!(
            (check("/"), check("/api/overview")),
            (Ok(()), Err(Denied::CrossSite))
        );
    }
}
