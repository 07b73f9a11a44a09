//! What a failed request to S3 means: whether to repeat it, and what to tell the operator. No I/O.
//!
//! The status alone does not say: `RequestTimeout` and `ExpiredToken` are both a 400, and an upload can fail
//! within a 200. So a reply is judged by the code in its body, and a failure without a reply by its type. The
//! text of a library's error is only shown.

use std::error::Error;
use std::io;

use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};

use crate::error::causes;

const MESSAGE_CHARS_MAX: usize = 300;
/// Codes that a repeated request may not get, whatever their status.
const TRANSIENT: [&str; 14] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "RequestLimitExceeded",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "XAmzContentSHA256Mismatch",
];

/// One failure.
#[derive(Debug)]
pub(crate) struct Answer {
    kind: Kind,
    /// The server's; empty if there is none.
    code: String,
    /// The server's message, or else the library's.
    message: String,
}

/// How far a request got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The configuration allows no such request, so none was sent.
    Invalid,
    /// The server's certificate was refused.
    Untrusted,
    /// No reply arrived whole and well-formed.
    Lost,
    /// A redirect without a location, which is how S3 answers for a bucket of another region.
    Redirect,
    /// A reply with this status.
    Reply(u16),
}

impl Answer {
    pub(crate) fn of(error: &object_store::Error) -> Self {
        let (request, transport) = (find::<RetryError>(error), find::<HttpError>(error));
        if let Some(request) = request
            && let Some(status) = request.status()
        {
            let field = |name| plain(element(request.body().unwrap_or_default(), name).unwrap_or_default());
            return Self {
                kind: Kind::Reply(status.as_u16()),
                code: field("Code"),
                message: field("Message"),
            };
        }
        let kind = match (transport.map(HttpError::kind), find::<rustls::Error>(error)) {
            (Some(HttpErrorKind::InvalidRequest), _) => Kind::Invalid,
            (_, Some(rustls::Error::InvalidCertificate(_))) => Kind::Untrusted,
            // The library keeps the status of every other reply.
            (None, _) if request.is_some() => Kind::Redirect,
            _ if matches!(error, object_store::Error::NotImplemented { .. }) => Kind::Invalid,
            _ => Kind::Lost,
        };
        // The outer errors add only the request's URL.
        let cause = request.and_then(Error::source).unwrap_or(error);
        Self {
            kind,
            code: String::new(),
            message: plain(&causes(cause)),
        }
    }

    pub(crate) fn is_transient(&self) -> bool {
        match self.kind {
            Kind::Invalid | Kind::Untrusted | Kind::Redirect => false,
            Kind::Lost => true,
            Kind::Reply(_) if TRANSIENT.contains(&&*self.code) => true,
            Kind::Reply(200..300 | 409) => self.code.is_empty(),
            Kind::Reply(status) => matches!(status, 408 | 429 | 500 | 502..),
        }
    }

    /// Whether the object or the upload does not exist, in a bucket that does.
    pub(crate) fn is_absent(&self) -> bool {
        self.kind == Kind::Reply(404) && self.code != "NoSuchBucket"
    }

    /// Whether a conditional write has found its object.
    pub(crate) fn is_present(&self) -> bool {
        matches!(self.kind, Kind::Reply(304 | 412))
    }

    fn advice(&self) -> Option<&'static str> {
        Some(match (&*self.code, self.kind) {
            ("ExpiredToken" | "ExpiredTokenException" | "TokenRefreshRequired" | "InvalidToken", _) => {
                "renew the credentials"
            }
            ("AuthorizationHeaderMalformed" | "IllegalLocationConstraintException", _)
            | (_, Kind::Redirect | Kind::Reply(301 | 307)) => "set AWS_REGION to the bucket's region",
            ("InvalidObjectState", _) => {
                "the object is archived: restore it in S3, and remove the lifecycle rule"
            }
            ("RequestTimeTooSkewed", _) => "set this machine's clock",
            ("NoSuchBucket", _) => "create the bucket, or correct its name",
            (_, Kind::Reply(501)) => "the server must support conditional writes and SHA-256 checksums",
            ("AccessDenied", _) | (_, Kind::Reply(401 | 403)) => {
                "check the credentials, their rights and the bucket's name"
            }
            (_, Kind::Untrusted) => "check AWS_ENDPOINT_URL, or name a private CA in AWS_CA_BUNDLE",
            (_, Kind::Invalid) => "check the AWS_* variables",
            _ => return None,
        })
    }

    /// One line, without XML.
    pub(crate) fn cause(&self) -> String {
        let name = match self.kind {
            Kind::Reply(status @ 300..) => format!("{status} {}", self.code),
            _ => self.code.clone(),
        };
        let parts = [name.trim(), self.message.trim_end_matches('.')];
        let cause = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(": ");
        match self.advice() {
            Some(advice) => format!("{cause}; {advice}"),
            None => cause,
        }
    }
}

/// The outermost error of a type, among an error and its causes.
fn find<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    // The `source` of an I/O error skips the error that it wraps.
    let cause = |error: &&'a (dyn Error + 'static)| match error.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => Error::source(*error),
    };
    std::iter::successors(Some(error), cause).find_map(|error| error.downcast_ref())
}

fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
}

/// A server's text, fit for a terminal.
fn plain(text: &str) -> String {
    let entities = [
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&apos;", "'"),
        ("&#39;", "'"),
        ("&amp;", "&"),
    ];
    let text = String::from_iter(text.chars().take_while(|c| *c != '<').take(MESSAGE_CHARS_MAX));
    let text = entities
        .iter()
        .fold(text, |text, (from, to)| text.replace(from, to));
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use object_store::ObjectStoreExt;
    use object_store::aws::{AmazonS3, AmazonS3Builder};
    use object_store::multipart::{MultipartStore, PartId};
    use object_store::path::Path;

    use super::*;
    use crate::s3::config::Clients;

    /// A client of a server that gives one reply, and that server's thread, which returns the request's first
    /// line.
    fn answering(reply: String) -> (AmazonS3, std::thread::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let builder = AmazonS3Builder::new()
            .with_access_key_id("a")
            .with_secret_access_key("b")
            // Naming a proxy keeps the environment's from being used.
            .with_proxy_url(&endpoint)
            .with_proxy_excludes("127.0.0.1")
            .with_endpoint(endpoint);
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut lines = BufReader::new(stream.try_clone().unwrap())
                .lines()
                .map_while(Result::ok);
            let first = lines.next().unwrap();
            lines.find(String::is_empty);
            stream.write_all(reply.as_bytes()).unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            // Closing with unread bytes would reset the connection.
            lines.for_each(drop);
            first
        });
        (Clients::of(builder, "b").unwrap().requests, server)
    }

    fn reply(status: u16, body: &str) -> String {
        let length = body.len();
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}")
    }

    fn refusal(status: u16, code: &str) -> String {
        reply(
            status,
            &format!("<Error><Code>{code}</Code><Message>It&apos;s\nso.</Message></Error>"),
        )
    }

    #[tokio::test]
    async fn an_answer_is_transient_or_final_by_its_code() {
        let cut_off = "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n<Complete";
        for (reply, is_transient, cause) in [
            (
                refusal(400, "RequestTimeout"),
                true,
                "400 RequestTimeout: It's so",
            ),
            (refusal(503, "Other"), true, "503 Other: It's so"),
            (refusal(409, "ConditionalRequestConflict"), true, "409"),
            (refusal(400, "ExpiredToken"), false, "renew the credentials"),
            (refusal(400, "AuthorizationHeaderMalformed"), false, "AWS_REGION"),
            (refusal(403, "InvalidObjectState"), false, "archived"),
            (refusal(403, "AccessDenied"), false, "their rights"),
            (refusal(404, "NoSuchBucket"), false, "create the bucket"),
            (refusal(501, "NotImplemented"), false, "conditional writes"),
            (refusal(200, "InternalError"), true, "InternalError"),
            (refusal(200, "InvalidPart"), false, "InvalidPart"),
            (refusal(200, "AccessDenied"), false, "their rights"),
            (reply(502, "<html>x</html>"), true, "502"),
            (reply(301, ""), false, "AWS_REGION"),
            (cut_off.to_owned(), true, "end of file"),
            (String::new(), true, "connection closed"),
        ] {
            let (client, _server) = answering(reply.clone());
            // The library's text has the path, which must not be taken for the reply.
            let (path, id) = (Path::from("non-2xx status code: 404 "), "id".to_owned());
            let part = PartId {
                content_id: "0".to_owned(),
            };
            let answer = Answer::of(
                &client
                    .complete_multipart(&path, &id, vec![part])
                    .await
                    .unwrap_err(),
            );
            assert_eq!(answer.is_transient(), is_transient, "{reply}: {answer:?}");
            assert!(
                answer.cause().contains(cause) && !answer.cause().contains('<'),
                "{}",
                answer.cause()
            );
        }
    }

    #[tokio::test]
    async fn a_deletion_is_a_request_of_its_own_whose_refusal_is_final() {
        let (client, server) = answering(refusal(403, "AccessDenied"));
        let answer = Answer::of(&client.delete(&Path::from("old")).await.unwrap_err());
        assert!(!answer.is_transient(), "{answer:?}");
        let request = tokio::task::spawn_blocking(|| server.join().unwrap());
        assert_eq!(request.await.unwrap(), "DELETE /b/old HTTP/1.1");
    }

    #[test]
    fn a_failure_without_a_reply_is_transient_or_final_by_its_type() {
        let unknown = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        for (kind, cause, is_transient) in [
            (
                HttpErrorKind::Connect,
                io::Error::other(io::Error::other(unknown)),
                false,
            ),
            (
                HttpErrorKind::Connect,
                io::Error::other("invalid peer certificate"),
                true,
            ),
            (HttpErrorKind::InvalidRequest, io::Error::other("any text"), false),
        ] {
            let (store, source) = ("S3", HttpError::new(kind, cause).into());
            let answer = Answer::of(&object_store::Error::Generic { store, source });
            assert_eq!(answer.is_transient(), is_transient, "{answer:?}");
        }
    }
}
