//! Encryption by the program `age`, as a filter between two pipes.
//!
//! age authenticates each chunk and the end of its stream, so its exit code covers a wrong key, a changed byte and a
//! truncation. Its output counts only if it has exited with 0.

use std::ffi::OsStr;
use std::io::{self, PipeReader};
use std::path::Path;
use std::process::Stdio;

use futures_util::future::BoxFuture;
use tokio::process::{Child, Command};

use crate::RepositoryError;

/// A running `age`, which is killed when this is dropped. Without one, the stream passes unchanged.
pub(crate) struct Filter(Option<Child>);

impl Filter {
    /// Returns the output too.
    pub(crate) fn encrypt(
        input: PipeReader,
        recipients: &[String],
    ) -> Result<(Self, PipeReader), RepositoryError> {
        let arguments = recipients.iter().flat_map(|key| ["--recipient", key]);
        Self::start(input, &Vec::from_iter(arguments.map(OsStr::new)))
    }

    /// Returns the output too.
    pub(crate) fn decrypt(
        input: PipeReader,
        identities: &[&Path],
    ) -> Result<(Self, PipeReader), RepositoryError> {
        let mut arguments = Vec::from_iter(identities.first().map(|_| OsStr::new("--decrypt")));
        arguments.extend(
            identities
                .iter()
                .flat_map(|file| ["--identity".as_ref(), file.as_os_str()]),
        );
        Self::start(input, &arguments)
    }

    fn start(input: PipeReader, arguments: &[&OsStr]) -> Result<(Self, PipeReader), RepositoryError> {
        if arguments.is_empty() {
            return Ok((Self(None), input));
        }
        let (output, sink) = io::pipe()?;
        let mut command = Command::new("age");
        command
            .args(arguments)
            .stdin(input)
            .stdout(sink)
            .stderr(Stdio::piped());
        let child = command
            .kill_on_drop(true)
            .spawn()
            .map_err(RepositoryError::NoAge)?;
        Ok((Self(Some(child)), output))
    }

    /// Waits for the end, and returns age's message if it failed.
    pub(crate) async fn failure(self) -> io::Result<Option<String>> {
        let Some(child) = self.0 else { return Ok(None) };
        let output = child.wait_with_output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let message = errors
            .lines()
            .find(|line| line.contains("error"))
            .map(str::to_owned);
        Ok((!output.status.success()).then(|| message.unwrap_or_else(|| format!("age: {}", output.status))))
    }
}

/// Encrypts an empty stream, so that a wrong key or a missing program is found before any work is done.
pub fn check_recipients(recipients: &[String]) -> BoxFuture<'_, Result<(), RepositoryError>> {
    Box::pin(async move {
        // age would repeat the key in its message, and a log would keep it.
        if recipients.iter().any(|key| key.starts_with("AGE-SECRET-KEY-")) {
            let cause =
                "--encrypt-to takes a public key, and this is a private one; `age-keygen -y` prints it";
            return Err(RepositoryError::Encrypt(cause.to_owned()));
        }
        let (empty, _) = io::pipe()?;
        let (filter, output) = Filter::encrypt(empty, recipients)?;
        tokio::task::spawn_blocking(move || io::copy(&mut &output, &mut io::sink()));
        filter
            .failure()
            .await?
            .map(RepositoryError::Encrypt)
            .map_or(Ok(()), Err)
    })
}
