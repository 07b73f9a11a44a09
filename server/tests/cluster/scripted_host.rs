//! A host that answers gRPC calls from a script, for orders of answers that a cluster gives only by chance.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use client::AdminClient;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpListener;
use tonic::Code;
use tonic::body::Body;

use crate::harness::godwit;

/// A reply, and whether the host has a quorum of the placement group.
#[derive(Clone)]
pub(crate) struct Answer {
    message: Vec<u8>,
    is_stale: bool,
}

pub(crate) fn current(reply: impl Message) -> Answer {
    Answer {
        message: reply.encode_to_vec(),
        is_stale: false,
    }
}

pub(crate) fn stale(reply: impl Message) -> Answer {
    Answer {
        is_stale: true,
        ..current(reply)
    }
}

/// The answers that are left, by method. The last one of each is repeated.
type Script = Arc<Mutex<BTreeMap<&'static str, VecDeque<Answer>>>>;

/// It serves until the test's runtime ends.
pub(crate) struct ScriptedHost {
    address: String,
    script: Script,
}

impl ScriptedHost {
    /// Methods are named without their service. The others are unimplemented.
    pub(crate) async fn start(answers: impl IntoIterator<Item = (&'static str, Answer)>) -> Self {
        let script = Script::default();
        for (method, answer) in answers {
            script
                .lock()
                .unwrap()
                .entry(method)
                .or_default()
                .push_back(answer);
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(serve(listener, script.clone()));
        Self { address, script }
    }

    /// Returns a command's exit code, standard output and standard error.
    pub(crate) async fn run(&self, line: &str) -> (Option<i32>, String, String) {
        let line = format!("{line} --connect {}", self.address);
        let running = tokio::task::spawn_blocking(move || godwit(&Vec::from_iter(line.split(' '))));
        running.await.unwrap()
    }

    /// How many answers of a method are left before its last one.
    pub(crate) fn unasked(&self, method: &str) -> usize {
        self.script.lock().unwrap()[method].len() - 1
    }
}

async fn serve(listener: TcpListener, script: Script) {
    while let Ok((stream, _)) = listener.accept().await {
        let script = script.clone();
        let service = service_fn(move |request| respond(script.clone(), request));
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service),
        );
    }
}

async fn respond(script: Script, request: Request<Incoming>) -> hyper::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    body.collect().await?;
    let method = head.uri.path().rsplit('/').next().unwrap();
    let Some(answer) = next_answer(&script, method) else {
        return Ok(tonic::Status::unimplemented(method).into_http());
    };
    let length = u32::try_from(answer.message.len()).unwrap().to_be_bytes();
    let frame = Bytes::from([&[0][..], &length, &answer.message].concat());
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", (Code::Ok as i32).into());
    let body = Full::new(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::builder().header("content-type", "application/grpc");
    if answer.is_stale {
        response = response.header(AdminClient::STALE_METADATA, "true");
    }
    Ok(response.body(Body::new(body)).unwrap())
}

fn next_answer(script: &Script, method: &str) -> Option<Answer> {
    let mut script = script.lock().unwrap();
    let answers = script.get_mut(method)?;
    match answers.len() {
        1 => answers.front().cloned(),
        _ => answers.pop_front(),
    }
}
