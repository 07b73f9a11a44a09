//! What an entity costs at home: a new client's first access, creation, and CPU time beside a plain key's.

use anyhow::Context;
use tokio::time::Instant;

use super::deployment::{Deployment, Form, Records};
use super::population::{NEAREST_MS, REGIONS, User};
use super::traffic::{Kind, Traffic, millis_since};
use crate::median::median;
use crate::report::Report;

const SAMPLES: usize = 5;
const CONCURRENCY: usize = 64;
const USERS_MAX: usize = 20_000;

/// Reports medians. A first access includes connecting.
pub(super) async fn first_accesses(
    deployment: &Deployment<'_>,
    traffic: &Traffic<'_, Records>,
    report: &mut Report,
) -> anyhow::Result<()> {
    for (region, name) in REGIONS.into_iter().enumerate() {
        let ids = Vec::from_iter((0..SAMPLES).map(|sample| format!("{sample}-new-in-{name}")));
        let mut latencies = Vec::new();
        for id in &ids {
            latencies.push(traffic.access(id, region, Kind::Put).await);
        }
        report.add(
            &format!("creating an entity in region {name}, ms"),
            median(latencies),
        );
        for kind in Kind::ALL {
            let mut latencies = Vec::new();
            for id in &ids {
                let started = Instant::now();
                let client = deployment
                    .connect(Form::Entities, &traffic.sites[region..=region])
                    .await?;
                traffic.with_store(client).access(id, region, kind).await;
                latencies.push(millis_since(started));
            }
            let figure = format!("a new client's first {} in region {name}, ms", kind.name());
            report.at_most(&figure, median(latencies), NEAREST_MS.into());
        }
    }
    Ok(())
}

/// Both forms take turns in one cluster, from the region that leads the plain keys.
pub(super) async fn cpu_time(
    deployment: &Deployment<'_>,
    entities: &Traffic<'_, Records>,
    users: &[User],
    report: &mut Report,
) -> anyhow::Result<()> {
    let keys = entities.with_store(deployment.connect(Form::Keys, entities.sites).await?);
    let home = keys.store.clients[&keys.sites[0].zone]
        .locate(users[0].id.as_bytes())
        .home;
    let site = home
        .and_then(|home| deployment.site_at(&home))
        .context("the plain keys have no home")?;
    let users = users
        .iter()
        .filter(|user| !user.travels() && REGIONS[user.region] == site.region)
        .take(USERS_MAX);
    keys.sweep(users.clone(), Kind::Put, CONCURRENCY).await;
    for kind in Kind::ALL {
        let mut samples = [Vec::new(), Vec::new()];
        for _ in 0..SAMPLES {
            for (traffic, samples) in [entities, &keys].into_iter().zip(&mut samples) {
                let before_s = deployment.cpu_s()?;
                traffic.sweep(users.clone(), kind, CONCURRENCY).await;
                samples.push((deployment.cpu_s()? - before_s) * 1e6 / users.clone().count() as f64);
            }
        }
        let ([entity_us, key_us], kind) = (samples.map(median), kind.name());
        report.add(&format!("entities: CPU time of a {kind}, us"), entity_us);
        report.add(&format!("plain keys: CPU time of a {kind}, us"), key_us);
        report.at_most(
            &format!("CPU time of a {kind}, entities to plain keys"),
            entity_us / key_us,
            1.5,
        );
    }
    Ok(())
}
