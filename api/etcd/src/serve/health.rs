//! etcd's probes, on the client port and the metrics port, and the client port's `/version` and `/metrics`.

use std::sync::Arc;

use client::BoxFuture;
use futures_util::future::join_all;
use godwit_http::Response;
use godwit_node::keyspace::{Families, Monitored};
use http::request::Parts;
use http::{Method, StatusCode, Uri};
use placement::Keyspace;
use serde_json::json;
use tokio::time::timeout;

use super::gateway::{document, failure, plain};
use crate::api::Access;
use crate::codec::decode;
use crate::error::Error;
use crate::front::Binding;
use crate::home::{self, ETCD_VERSION};
use crate::leader::LEADERLESS_AFTER;
use crate::metrics;
use crate::pb::{self, AlarmMember, AlarmType, request_op::Request};
use crate::proto::{Answer, Empty, forwarded::Call};
use crate::store::Store;

/// Liveness must not depend on other hosts: a restart does not bring a quorum back.
const LIVEZ: [(&str, Check); 1] = [("serializable_read", Check::Running)];
const READYZ: [(&str, Check); 4] = [
    ("data_corruption", Check::Intact),
    ("serializable_read", Check::SerializableRead),
    ("linearizable_read", Check::LinearizableRead),
    // Unlike etcd's learners, a host without a vote serves every call.
    ("non_learner", Check::Running),
];

#[derive(Clone, Copy)]
enum Check {
    Running,
    Intact,
    SerializableRead,
    LinearizableRead,
}

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("ALARM {}", .0.as_str_name())]
    Alarm(AlarmType),
    #[error("RAFT NO LEADER")]
    NoLeader,
    #[error(transparent)]
    Failed(#[from] Error),
}

/// On the metrics port, the probes are about one keyspace, and the series about all.
impl Monitored for Binding {
    fn collect(&self, into: &mut Families) {
        metrics::collect(&self.front, &self.front.present(), into);
    }

    fn probe(self: Arc<Self>, uri: Uri) -> BoxFuture<Response> {
        Box::pin(async move { probe(&self, &uri).await })
    }
}

pub(super) async fn serve(binding: &Binding, access: &Access, request: &Parts) -> Response {
    match request.uri.path().split('/').nth(1).unwrap_or_default() {
        "version" | "metrics" | "health" | "livez" | "readyz"
            if ![Method::GET, Method::HEAD].contains(&request.method) =>
        {
            plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n")
        }
        "version" => document(
            StatusCode::OK,
            &json!({ "etcdserver": ETCD_VERSION, "etcdcluster": "3.5.0" }),
        ),
        "metrics" => scrape(binding, access)
            .await
            .unwrap_or_else(|error| failure(&error)),
        "health" | "readyz" => match timeout(LEADERLESS_AFTER, binding.store(access)).await {
            Ok(Ok(_) | Err(Error::NoKeyspace(_))) => probe(binding, &request.uri).await,
            Ok(Err(error)) => unhealthy(&error.into()),
            Err(_) => unhealthy(&Problem::NoLeader),
        },
        _ => probe(binding, &request.uri).await,
    }
}

async fn scrape(binding: &Binding, access: &Access) -> Result<Response, Error> {
    access.authorize_metrics()?;
    let (front, store) = (binding.front.clone(), binding.store(access).await?);
    let collect = move || {
        let mut families = Families::of_process(&front.host);
        metrics::collect(&front, &[store], &mut families);
        families.into_response()
    };
    Ok(binding.front.host.env().blocking(collect).await)
}

async fn probe(binding: &Binding, uri: &Uri) -> Response {
    let path = uri.path().trim_start_matches('/');
    let (endpoint, only) = path
        .split_once('/')
        .map_or((path, None), |(endpoint, check)| (endpoint, Some(check)));
    let checks: &[_] = match endpoint {
        "health" if only.is_none() => {
            return match health(binding, uri).await {
                Ok(()) => document(StatusCode::OK, &json!({ "health": "true", "reason": "" })),
                Err(problem) => unhealthy(&problem),
            };
        }
        "livez" => &LIVEZ,
        "readyz" => &READYZ,
        _ => &[],
    };
    let mut checks = checks.to_vec();
    checks.retain(|(name, _)| only.is_none_or(|only| only == *name));
    if checks.is_empty() {
        return plain(StatusCode::NOT_FOUND, "404 page not found\n");
    }
    checks.retain(|(name, _)| !values(uri, "exclude").contains(name));
    report(binding, uri, &checks).await
}

async fn report(binding: &Binding, uri: &Uri, checks: &[(&'static str, Check)]) -> Response {
    let outcomes = join_all(Vec::from_iter(checks.iter().map(|(_, check)| check.run(binding)))).await;
    let lines = String::from_iter(
        checks
            .iter()
            .zip(&outcomes)
            .map(|((name, _), outcome)| match outcome {
                Ok(()) => format!("[+]{name} ok\n"),
                Err(problem) => format!("[-]{name} failed: {problem}\n"),
            }),
    );
    match outcomes.iter().all(Result::is_ok) {
        true if values(uri, "verbose").is_empty() => plain(StatusCode::OK, "ok\n"),
        true => plain(StatusCode::OK, &(lines + "ok\n")),
        false => plain(StatusCode::SERVICE_UNAVAILABLE, &lines),
    }
}

async fn health(binding: &Binding, uri: &Uri) -> Result<(), Problem> {
    let Some(store) = subject(binding)? else {
        return Ok(());
    };
    let alarms = match values(uri, "serializable").contains(&"true") {
        true => local_alarms(&store),
        false => decode::<pb::AlarmResponse>(ask(&store, Call::Alarms(Empty {})).await?.body)?.alarms,
    };
    check_alarms(&alarms, |alarm| {
        !values(uri, "exclude").contains(&alarm.as_str_name())
    })
}

impl Check {
    async fn run(self, binding: &Binding) -> Result<(), Problem> {
        match (self, subject(binding)) {
            (Self::Running, _) | (_, Ok(None)) => Ok(()),
            (_, Err(error)) => Err(error.into()),
            (Self::Intact, Ok(Some(store))) => {
                check_alarms(&local_alarms(&store), |alarm| alarm == AlarmType::Corrupt)
            }
            (Self::LinearizableRead, Ok(Some(store))) => ask(&store, Call::Bounds(Empty {})).await.map(drop),
            (Self::SerializableRead, Ok(Some(store))) => {
                let request = Some(Request::RequestTxn(pb::TxnRequest::default()));
                ask(&store, store.serializable_read(pb::RequestOp { request }))
                    .await
                    .map(drop)
            }
        }
    }
}

/// `None` before the request that creates `default`, which no load balancer would send to an unready host.
fn subject(binding: &Binding) -> Result<Option<Arc<Store>>, Error> {
    binding.front.check_member()?;
    match binding.existing() {
        None if binding.name != Keyspace::DEFAULT => Err(Error::NoKeyspace(binding.name.clone())),
        store => Ok(store),
    }
}

async fn ask(store: &Store, call: Call) -> Result<Answer, Problem> {
    Ok(timeout(LEADERLESS_AFTER, store.call(&call))
        .await
        .map_err(|_| Problem::NoLeader)??)
}

fn local_alarms(store: &Store) -> Vec<AlarmMember> {
    store
        .front
        .host
        .shard(store.shard)
        .map_or_else(Vec::new, |local| home::alarms(store, &local))
}

fn check_alarms(raised: &[AlarmMember], counts: impl Fn(AlarmType) -> bool) -> Result<(), Problem> {
    let found = raised.iter().map(AlarmMember::alarm).find(|alarm| counts(*alarm));
    found.map(Problem::Alarm).map_or(Ok(()), Err)
}

fn unhealthy(problem: &Problem) -> Response {
    document(
        StatusCode::SERVICE_UNAVAILABLE,
        &json!({ "health": "false", "reason": problem.to_string() }),
    )
}

/// The values of a query's parameter.
fn values<'a>(uri: &'a Uri, parameter: &str) -> Vec<&'a str> {
    let pairs = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs
        .filter(|(name, _)| *name == parameter)
        .map(|(_, value)| value)
        .collect()
}
