//! The default logs of web servers and proxies, which have no header.
//!
//! Each line is turned into the values of a fixed header, so that the rest of the reader sees a table.

use crate::record::Record;

/// The names of the values of a [`Request`].
pub(crate) const HEADER: [&[u8]; 5] = [b"time", b"client", b"method", b"path", b"bytes"];

const COMMON: &str = "in the Common Log Format, the default of nginx and Apache";
const HAPROXY: &str = "in the HTTP log format of HAProxy";

/// One line of such a log.
pub(crate) struct Request<'a> {
    /// Completes "the log is".
    pub(crate) form: &'static str,
    values: [&'a str; 5],
}

impl<'a> Request<'a> {
    /// `None` for other lines, such as those of a server's start or of a request that was no HTTP.
    pub(crate) fn parse(line: &'a str) -> Option<Self> {
        let mut brackets = line.match_indices(" [");
        let (at, _) = brackets.find(|(at, _)| line.as_bytes().get(at + 4) == Some(&b'/'))?;
        // A virtual host or syslog's fields may come first.
        let mut before = line[..at].rsplit(' ');
        let (time, rest) = line[at + 2..].split_once("] ")?;
        let (form, client, request, bytes) = match rest.strip_prefix('"') {
            // client identity user [time] "request" status bytes
            Some(rest) => {
                let mut quotes = rest.match_indices("\" ");
                let (end, _) = quotes.find(|(end, _)| !rest[..*end].ends_with('\\'))?;
                (
                    COMMON,
                    before.nth(2)?,
                    &rest[..end],
                    rest[end + 2..].split(' ').nth(1)?,
                )
            }
            // client:port [time] frontend backend/server timers status bytes ... "request"
            None => {
                let mut words = rest.split(' ');
                words.nth(2).filter(|timers| timers.split('/').count() == 5)?;
                let (client, _port) = before.next()?.rsplit_once(':')?;
                let (_, request) = rest.split_once(" \"")?;
                (
                    HAPROXY,
                    client,
                    request.trim_end_matches('"'),
                    words.nth(1)?.trim_start_matches('+'),
                )
            }
        };
        let (method, target) = request.split_once(' ')?;
        let is_address = client
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".:-_".contains(&byte));
        let is_method = !method.is_empty() && method.bytes().all(|byte| byte.is_ascii_uppercase());
        (is_address && is_method).then_some(Self {
            form,
            values: [time, client, method, path_of(target), bytes],
        })
    }

    pub(crate) fn write_to(&self, record: &mut Record) {
        for value in self.values {
            record.push(value.as_bytes());
        }
    }
}

/// Without the query, and without the scheme and host that HAProxy logs for HTTP/2.
fn path_of(target: &str) -> &str {
    let target = target.split([' ', '?']).next().unwrap_or(target);
    match target.strip_prefix("https://").or(target.strip_prefix("http://")) {
        Some(rest) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    }
}
