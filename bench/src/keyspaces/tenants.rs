//! Many tenants: keyspaces of one cluster, or an etcd each.
//!
//! All get the same fixed rate, half puts and half gets. Then the first is flooded with puts while the others go on.

use clap::{Args, value_parser};

use super::setup::{Dataset, Setup};
use crate::geo::StoreName;
use crate::load::Pace;
use crate::report::Report;
use crate::workload::Kind;

/// Flags of `bench tenants`.
#[derive(Debug, Args)]
pub struct TenantsOptions {
    /// Keyspaces, and etcds.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u32).range(2..=1_000))]
    tenants: u32,
    /// Hosts of the cluster, and members of each etcd.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=3))]
    hosts: u32,
    /// Each tenant's data.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..))]
    megabytes: u32,
    /// The size of a value.
    #[arg(long, value_name = "BYTES", default_value_t = 1_000)]
    #[arg(value_parser = value_parser!(u32).range(1..=500_000))]
    value_bytes: u32,
    /// Each tenant's operations a second.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Clients of the flooded tenant.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..))]
    flood_clients: u32,
    /// The length of each phase.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// The stores to measure, one after the other.
    #[arg(long, value_delimiter = ',', default_value = "godwit,etcd")]
    stores: Vec<StoreName>,
}

/// Measures each store by itself.
pub async fn tenants(setup: &Setup<'_>, options: &TenantsOptions, report: &mut Report) -> anyhow::Result<()> {
    let dataset = Dataset {
        megabytes: options.megabytes,
        value_bytes: options.value_bytes,
    };
    let steady = |tenants: &[Vec<String>]| {
        let per_s = f64::from(options.rate) * tenants.len() as f64;
        dataset.load(
            &tenants.concat(),
            Kind::Mix,
            Pace::Open { per_s },
            options.seconds,
        )
    };
    for &store in &options.stores {
        let running = setup
            .start(store, options.tenants as usize, options.hosts as usize)
            .await?;
        let mut endpoints = Vec::new();
        for tenant in 0..options.tenants as usize {
            running.fill(tenant, dataset).await?;
            endpoints.push(running.endpoints(tenant).await?);
        }
        let (busy, usage) = running.run(steady(&endpoints)).await?;
        report.add_load(store, "all busy", &busy);
        report.add_usage(store, "all busy", usage, busy.seconds);

        let flood = Pace::Closed {
            clients: options.flood_clients as usize,
        };
        let ((flooded, usage), (quiet, _)) = tokio::try_join!(
            running.run(dataset.load(&endpoints[0], Kind::Put, flood, options.seconds)),
            running.run(steady(&endpoints[1..])),
        )?;
        report.add_load(store, "the flooded one", &flooded);
        report.add_load(store, "the quiet ones beside it", &quiet);
        report.add_usage(store, "during the flood", usage, flooded.seconds);
    }
    Ok(())
}
