//! Counts, pages and batches of gets over splits, each of which must show one instant.
//!
//! Transactions move a fixed set of jobs among three stages, so at every instant each job is in exactly one.
//! The stages are adjacent, with no other workload's key among them. This part splits them apart while it
//! reads, and again whenever they have been merged.

use anyhow::ensure;
use bytes::Bytes;
use client::proto::SplitShardRequest;
use client::{Action, ActionResult, AdminClient, Client, Compare, KeyRange, KeyValue, Transaction};
use futures_util::future::{join, join_all, join3};

use super::run::{INFIX, Run};

/// The first characters of the stages' keys. Those of the other workloads are printable.
const STAGES: [char; 3] = ['\x11', '\x12', '\x13'];
const JOBS: usize = 4;

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some([first, second, third, fourth]) = run.connect().await else {
        return;
    };
    if run.retry(async || create_jobs(run, &first).await).await.is_none() {
        return;
    }
    join3(
        join_all([&first, &second].map(|client| keep_moving(run, client))),
        join(keep_reading(run, &third), keep_reading(run, &fourth)),
        keep_splitting(run, &first),
    )
    .await;
}

fn key(stage: usize, job: usize) -> String {
    format!("{}{INFIX}counts/{job}", STAGES[stage % STAGES.len()])
}

fn all_stages() -> KeyRange {
    KeyRange::of(key(0, 0)..key(STAGES.len() - 1, JOBS))
}

/// The marker keeps a late attempt from creating them again.
async fn create_jobs(run: &Run<'_>, client: &Client) -> anyhow::Result<()> {
    let marker = run.key(0, "created");
    let once = Transaction::new()
        .when(Compare::absent(marker.clone()))
        .then(Action::put(marker, ""));
    let puts = (0..JOBS).map(|job| Action::put(key(job, job), job.to_string()));
    client.transact(puts.fold(once, Transaction::then)).await?;
    Ok(())
}

async fn keep_moving(run: &Run<'_>, client: &Client) {
    while run.is_on() {
        let (job, stage) = (run.below(JOBS), run.below(STAGES.len()));
        let others = (1..STAGES.len()).map(|step| Action::delete(key(stage + step, job)));
        let put = Transaction::new().then(Action::put(key(stage, job), job.to_string()));
        let moved = Box::pin(client.transact(others.fold(put, Transaction::then))).await;
        if moved.is_ok() {
            run.note("moves");
        }
        run.pause(60).await;
    }
}

async fn keep_splitting(run: &Run<'_>, client: &Client) {
    let admin = AdminClient::new(run.config()).expect("there are endpoints");
    while run.is_on() {
        run.pause(1_000).await;
        let at = Bytes::from(STAGES[1 + run.below(STAGES.len() - 1)].to_string());
        let shard = client.locate(&at);
        if shard.range.start != at && run.is_on() {
            let request = SplitShardRequest {
                shard_id: shard.shard_id,
                at,
                reason: "jepsen: counts".to_owned(),
            };
            if admin
                .split_shard(request)
                .await
                .is_ok_and(|it| it.refused.is_empty())
            {
                run.note("splits");
            }
        }
    }
}

async fn keep_reading(run: &Run<'_>, client: &Client) {
    while run.is_on() {
        // Faults may keep a read from being answered.
        if let Ok((subject, checked)) = Box::pin(read(run, client)).await {
            run.report(subject, checked);
            if client.parts_of(&all_stages()).len() > 1 {
                run.count();
                run.note(subject);
            }
        }
        run.pause(100).await;
    }
}

/// Makes one read of any kind, and returns that kind with the verdict.
async fn read(run: &Run<'_>, client: &Client) -> anyhow::Result<(&'static str, anyhow::Result<()>)> {
    Ok(match run.below(4) {
        0 => ("totals", check_count(client.count(all_stages()).await?)),
        1 => {
            let keys = (0..JOBS).flat_map(|job| (0..STAGES.len()).map(move |stage| key(stage, job)));
            let gets = keys.map(Action::get).fold(Transaction::new(), Transaction::then);
            let Some(results) = client.transact(gets).await?.results else {
                anyhow::bail!("the results were lost with a reply");
            };
            let pairs = Vec::from_iter(results.into_iter().filter_map(|result| match result {
                ActionResult::Read(pair) => pair,
                _ => None,
            }));
            ("batches", check_jobs(&pairs))
        }
        _ => {
            // The first limit is reached only with the last job.
            let scan = client.scan(all_stages(), [JOBS, JOBS + 1, usize::MAX][run.below(3)]);
            let scan = if run.below(2) == 0 { scan } else { scan.reverse() };
            ("pages", check_jobs(&scan.collect().await?))
        }
    })
}

fn check_count(count: u64) -> anyhow::Result<()> {
    ensure!(count == JOBS as u64, "{count} of {JOBS} jobs were counted");
    Ok(())
}

fn check_jobs(pairs: &[KeyValue]) -> anyhow::Result<()> {
    let mut jobs = Vec::from_iter(pairs.iter().map(KeyValue::number));
    jobs.sort_unstable();
    ensure!(
        jobs.into_iter().eq((0..JOBS as i64).map(Some)),
        "not every job is there once: {:?}",
        Vec::from_iter(pairs.iter().map(|pair| &pair.key))
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_repeated_job_is_a_violation() {
        let holds = |jobs: &[usize]| {
            let pairs = jobs.iter().map(|job| KeyValue {
                value: job.to_string().into(),
                ..KeyValue::default()
            });
            check_jobs(&Vec::from_iter(pairs)).is_ok()
        };
        assert!(holds(&[3, 0, 2, 1]));
        assert!(!holds(&[3, 0, 2]) && !holds(&[3, 0, 2, 2]) && !holds(&[3, 0, 2, 1, 3]));
    }
}
