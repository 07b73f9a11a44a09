//! `grpc.health.v1`. The host and each of its services are serving exactly when `/readyz` succeeds.

use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::backend::Proxy;
use crate::service::DESCRIPTORS;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[godwit_rpc::service]
impl Health for Proxy {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match status_of(self, &request.get_ref().service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
            status => Ok(Response::new(HealthCheckResponse {
                status: status.into(),
            })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<BoxStream<'static, Result<HealthCheckResponse, Status>>>, Status> {
        let state = (self.clone(), request.into_inner().service, None);
        let changes = stream::unfold(state, |(proxy, service, sent)| async move {
            loop {
                let status = i32::from(status_of(&proxy, &service));
                if sent != Some(status) {
                    return Some((Ok(HealthCheckResponse { status }), (proxy, service, Some(status))));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}

fn status_of(proxy: &Proxy, service: &str) -> ServingStatus {
    if !service.is_empty() && DESCRIPTORS.get_service_by_name(service).is_none() {
        return ServingStatus::ServiceUnknown;
    }
    match (proxy.backend.unready_reason)() {
        None => ServingStatus::Serving,
        Some(_) => ServingStatus::NotServing,
    }
}
