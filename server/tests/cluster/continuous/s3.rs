//! A real S3 server, SeaweedFS, on free loopback ports, and a proxy before it that injects faults.

use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use godwit_localcluster::need;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::command_line::Shell;
use crate::harness::free_address;

const CREDENTIALS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "test"),
    ("AWS_SECRET_ACCESS_KEY", "test-secret"),
];
const SLOW_DOWN: &str = "HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// What happens to the next request whose head has a text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// It is refused.
    SlowDown,
    /// It gets this reply, and has no effect.
    Reply(&'static str),
    /// It takes effect, and the client sees an error.
    LoseReply,
    /// It never arrives.
    Stall,
    /// It waits for [`S3::release`].
    Delay,
}

#[derive(Clone, Default)]
struct Faults {
    pending: Arc<Mutex<Vec<(&'static str, Fault)>>>,
    released: Arc<Notify>,
}

/// Has the bucket `backups`.
pub(super) struct S3 {
    /// Shell commands that configure `godwit`, and define `s3 PATH CURL_FLAGS...` for a signed request.
    pub(super) setup: String,
    faults: Faults,
    server: Child,
    _proxy: JoinSet<()>,
    _directory: TempDir,
}

impl S3 {
    /// `None` if the test is skipped.
    pub(super) async fn start(sh: &Shell) -> Option<Self> {
        if need::lacks(&[need::S3]) {
            return None;
        }
        let (directory, address) = (tempfile::tempdir().unwrap(), free_address());
        let (ip, port) = address.rsplit_once(':').unwrap();
        let mut command = Command::new("weed");
        command.args([
            "server",
            "-dir=.",
            "-s3",
            "-s3.port.iceberg=0",
            "-master.telemetry=false",
        ]);
        command.args([
            "-master.volumeSizeLimitMB=64",
            "-volume.max=64",
            "-volume.minFreeSpace=0",
        ]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        command.args([
            format!("-ip={ip}"),
            format!("-ip.bind={ip}"),
            format!("-s3.port={port}"),
        ]);
        for name in "master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc s3.port.grpc".split(' ') {
            command.arg(format!("-{name}={}", free_address().rsplit_once(':').unwrap().1));
        }
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .envs(CREDENTIALS)
            .env("TMPDIR", directory.path())
            .current_dir(&directory);
        let (listener, faults) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Faults::default());
        let [(_, id), (_, secret)] = CREDENTIALS;
        let setup = format!(
            r#"unset ${{!AWS_@}} {{http,https,all}}_proxy {{HTTP,HTTPS,ALL}}_PROXY
            export AWS_ACCESS_KEY_ID={id} AWS_SECRET_ACCESS_KEY={secret} AWS_ENDPOINT_URL=http://{}
            s3() {{ curl -fsS -m 60 --aws-sigv4 aws:amz:us-east-1:s3 -u {id}:{secret} \
                -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "http://{address}/$1" "${{@:2}}"; }}
            "#,
            listener.local_addr().unwrap()
        );
        let mut proxy = JoinSet::new();
        proxy.spawn(serve(listener, address.clone(), faults.clone()));
        let s3 = Self {
            setup,
            faults,
            server: command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
            _proxy: proxy,
            _directory: directory,
        };
        let ready = "ready() { s3 backups -X PUT; s3 backups/probe -X PUT -d x; }; retry ready; s3 backups/probe -X DELETE";
        sh.run(&format!("{}{ready}", s3.setup));
        Some(s3)
    }

    pub(super) fn inject(&self, text: &'static str, fault: Fault) {
        self.faults.pending.lock().unwrap().push((text, fault));
    }

    pub(super) fn release(&self) {
        self.faults.released.notify_one();
    }

    /// Whether every injected fault has met its request.
    pub(super) fn has_struck(&self) -> bool {
        self.faults.pending.lock().unwrap().is_empty()
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        drop(self.server.kill());
        drop(self.server.wait());
    }
}

async fn serve(listener: TcpListener, server: String, faults: Faults) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(relay(client, server.clone(), faults.clone()));
    }
}

/// A client writes a head in one piece, and only after the previous reply.
async fn relay(mut client: TcpStream, server: String, faults: Faults) -> std::io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    let (mut request, mut reply, mut loses_reply) = (vec![0; 1 << 16], vec![0; 1 << 16], false);
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let bytes = &request[..read?];
                match take_fault(bytes, &faults) {
                    _ if bytes.is_empty() => return Ok(()),
                    Some(Fault::SlowDown) => return client.write_all(SLOW_DOWN.as_bytes()).await,
                    Some(Fault::Reply(reply)) => {
                        client.write_all(reply.as_bytes()).await?;
                        client.shutdown().await?;
                        // Closing with unread bytes would reset the connection.
                        return tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop);
                    }
                    Some(Fault::Stall) => return std::future::pending().await,
                    Some(Fault::Delay) => faults.released.notified().await,
                    fault => loses_reply |= fault.is_some(),
                }
                server.write_all(bytes).await?;
            }
            read = server.read(&mut reply) => match read? {
                0 => return Ok(()),
                _ if loses_reply => return client.write_all(SLOW_DOWN.as_bytes()).await,
                length => client.write_all(&reply[..length]).await?,
            },
        }
    }
}

fn take_fault(bytes: &[u8], faults: &Faults) -> Option<Fault> {
    let is_head = ["GET /", "PUT /", "POST /"]
        .iter()
        .any(|start| bytes.starts_with(start.as_bytes()));
    let head = is_head.then(|| String::from_utf8_lossy(&bytes[..bytes.len().min(2_000)]))?;
    let mut faults = faults.pending.lock().unwrap();
    let at = faults.iter().position(|(text, _)| head.contains(text))?;
    Some(faults.remove(at).1)
}
