//! Encryption by the program `age`, as a filter between two pipes.
//!
//! age authenticates each chunk and the end of its stream, so its exit code covers a wrong key, a changed byte and a
//! truncation. Its output counts only if it has exited with 0.
//!
//! Each backup has a process of its own. So a key with a passphrase is unlocked once, and each process gets it through a
//! pipe: it is never on a disk. age cannot print an SSH key, so `ssh-keygen` unlocks a copy of that in memory.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, PipeReader, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use futures_util::future::BoxFuture;
use godwit_backup::Progress;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::process::{Child, Command};
use tokio::sync::OnceCell;

use crate::RepositoryError;

/// How an encrypted file begins, in either of age's forms.
const ENCRYPTED: [&[u8]; 2] = [b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----"];
const OPENSSH_HEADER: &str = "-----BEGIN OPENSSH PRIVATE KEY-----";
/// The Base64 of that format's magic string, followed by the cipher `none`.
const OPENSSH_UNENCRYPTED: &str = "b3BlbnNzaC1rZXktdjEAAAAABG5vbmU";
const PEM_ENCRYPTED: &str = "Proc-Type: 4,ENCRYPTED";

/// The files with private keys.
#[derive(Default)]
pub struct Identities {
    files: Vec<PathBuf>,
    unlocked: OnceCell<Vec<Identity>>,
}

pub(crate) enum Identity {
    File(PathBuf),
    /// The contents of a file that has a passphrase.
    Unlocked(Vec<u8>),
}

impl Identities {
    /// Reads nothing until a backup needs a key.
    #[must_use]
    pub fn new(files: Vec<PathBuf>) -> Self {
        let unlocked = OnceCell::new();
        Self { files, unlocked }
    }

    /// Asks for each passphrase at the first call. A file that stays locked is left out, unless it is the last hope.
    pub(crate) async fn unlocked(&self, warn: Progress<'_>) -> Result<&[Identity], RepositoryError> {
        let unlock_all = || async {
            let mut identities = Vec::new();
            for (index, path) in self.files.iter().enumerate() {
                match unlock(path, warn).await {
                    Ok(identity) => identities.push(identity),
                    Err(error) if identities.is_empty() && index + 1 == self.files.len() => {
                        return Err(error);
                    }
                    Err(error) => warn(format!("warning: {error}")),
                }
            }
            Ok(identities)
        };
        Ok(self.unlocked.get_or_try_init(unlock_all).await?)
    }
}

async fn unlock(path: &Path, tell: Progress<'_>) -> Result<Identity, RepositoryError> {
    let contents = std::fs::read(path).map_err(RepositoryError::in_file(path))?;
    if is_locked_ssh_key(&String::from_utf8_lossy(&contents)) {
        return unlock_ssh_key(path, &contents, tell).await;
    }
    if !ENCRYPTED
        .iter()
        .any(|start| contents.trim_ascii_start().starts_with(start))
    {
        return Ok(Identity::File(path.to_owned()));
    }
    let mut command = Command::new("age");
    let output = command
        .args(["--decrypt", "--"])
        .arg(path)
        .kill_on_drop(true)
        .output()
        .await;
    let output = output.map_err(RepositoryError::NoAge)?;
    match failure_of(&output) {
        None => Ok(Identity::Unlocked(output.stdout)),
        Some(cause) => Err(RepositoryError::Locked {
            path: path.to_owned(),
            cause,
        }),
    }
}

fn is_locked_ssh_key(text: &str) -> bool {
    match text.split_once(OPENSSH_HEADER) {
        Some((_, body)) => !body.trim_start().starts_with(OPENSSH_UNENCRYPTED),
        None => text.contains(PEM_ENCRYPTED),
    }
}

async fn unlock_ssh_key(path: &Path, locked: &[u8], tell: Progress<'_>) -> Result<Identity, RepositoryError> {
    // Without `CLOEXEC` it stays open in the child, which refuses a key that others may read.
    let mut copy = File::from(memfd_create("identity", MemfdFlags::empty()).map_err(io::Error::from)?);
    copy.set_permissions(Permissions::from_mode(0o600))?;
    copy.write_all(locked)?;
    let name = path.display();
    tell(format!(
        "enter passphrase for {name} where ssh-keygen asks for the old one; the file is not changed"
    ));
    let mut command = Command::new("ssh-keygen");
    command
        .args(["-p", "-N", "", "-f"])
        .arg(format!("/dev/fd/{}", copy.as_raw_fd()))
        // Standard input may carry a backup.
        .stdin(File::open("/dev/tty").map_or_else(|_| Stdio::null(), Stdio::from))
        .kill_on_drop(true);
    let output = match command.output().await {
        Ok(output) => output,
        Err(error) => {
            tell(format!(
                "warning: cannot run ssh-keygen, so age asks for each point: {error}"
            ));
            return Ok(Identity::File(path.to_owned()));
        }
    };
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(RepositoryError::Locked {
            path: path.to_owned(),
            cause: format!("ssh-keygen: {}", errors.lines().next_back().unwrap_or("failed")),
        });
    }
    let mut keys = Vec::new();
    copy.rewind()?;
    copy.read_to_end(&mut keys)?;
    Ok(Identity::Unlocked(keys))
}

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
        identities: &[Identity],
    ) -> Result<(Self, PipeReader), RepositoryError> {
        let mut arguments = Vec::from_iter(identities.first().map(|_| OsString::from("--decrypt")));
        let mut inherited = Vec::new();
        for identity in identities {
            let file = match identity {
                Identity::File(path) => path.into(),
                Identity::Unlocked(keys) => {
                    let (reader, mut writer) = io::pipe()?;
                    let keys = keys.clone();
                    tokio::task::spawn_blocking(move || writer.write_all(&keys));
                    // Unlike the original, a duplicate stays open in the child.
                    let duplicate = rustix::io::dup(reader).map_err(io::Error::from)?;
                    let file = format!("/dev/fd/{}", duplicate.as_raw_fd());
                    inherited.push(duplicate);
                    file.into()
                }
            };
            arguments.extend(["--identity".into(), file]);
        }
        Self::start(input, &Vec::from_iter(arguments.iter().map(OsString::as_os_str)))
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
        Ok(failure_of(&child.wait_with_output().await?))
    }
}

fn failure_of(output: &std::process::Output) -> Option<String> {
    let errors = String::from_utf8_lossy(&output.stderr);
    let message = errors
        .lines()
        .find(|line| line.contains("error"))
        .map(str::to_owned);
    (!output.status.success()).then(|| message.unwrap_or_else(|| format!("age: {}", output.status)))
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
