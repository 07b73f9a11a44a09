//! The balancer: profile, forecast, plan, propose; once a window.
//!
//! It runs where the controller runs. At the end of a window every host hands in what it counted; the policy's
//! forecaster takes that in and forecasts the next window; the planner turns the forecast into moves; each move is
//! proposed through the placement log with its reasons, where limits, rules and epochs are checked again. A new
//! controller starts its forecaster from the configured history and from the windows that were collected before.

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use client::proto::PlanOutcome;
use futures_util::future::join_all;
use godwit_control::profiler::{ClusterWindow, WindowReport};
use godwit_control::proto::TakeWindowRequest;
use godwit_control::sync::lock_unpoisoned as lock;
use ml::Forecaster;
use placement::planner::quorum::{self, Conditions, Phases, PlacementCopy, QuorumInput};
use placement::planner::{
    Forecast, Mode, MoveKind, Plan, PlanCosts, PlanMemory, PlanOptions, PlannedMove, affinity_entries,
};
use placement::{
    Command, HostId, HostState, MigrationState, Proposal, ProposalKind, Reasons, Room, WindowId, Work,
};
use tokio::sync::OwnedMutexGuard;

use super::Rebalancer;
use super::error::{BalanceError, CountsError};
use super::write_sizes::WriteSizes;
use crate::config::{PolicyName, follows_windows};
use crate::models::{Balancer, forecast};

/// A proposal that could not start after this long is void: its forecast is stale.
pub(super) const PROPOSAL_LIFE_MS: u64 = 20_000;
/// How long a host may take to hand in its counts. It is asked once more for what has not come by then.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The second time. A full sample of keys takes many round trips on a connection that was idle.
const REPORT_RETRY_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a copy may wait for a slot, and how long an explicit plan of replicas may take.
const REPLICAS_SETTLE: Duration = Duration::from_secs(120);
const HOMES_SETTLE: Duration = Duration::from_secs(20);

/// What plans and reactions share. It has its own lock, since the [`Balancer`] stays locked while a forecaster
/// replays the archive. Take it before the placement state.
#[derive(Default)]
pub(super) struct Planning {
    /// The moves that balance will still propose.
    pub(super) unproposed: Work,
    /// The share of reads by lease in the last window that had reads.
    lease_reads_ppm: Option<u32>,
    write_sizes: WriteSizes,
}

/// What the end of a window leads to.
struct WindowPlan {
    policy: PolicyName,
    model: String,
    proposals: Vec<Proposal>,
    affinities: Vec<Command>,
}

impl Rebalancer {
    /// Starts the configured policy, and ends windows by the clock.
    pub(crate) async fn balance(self) {
        let config = self.term.config();
        if !config.balancer.enabled {
            return;
        }
        let window_ms = config.profiler.real_window_ms();
        let open = |now_ms: u64| WindowId(now_ms / window_ms);
        self.term.assume_configured_policy();
        self.models.take_over_rule();
        self.models.take_over_windows().await;
        let mut has_begun = false;
        loop {
            if !has_begun {
                let window = open(self.term.now_ms());
                has_begun = self.begin(config.balancer.policy, window).await;
            }
            let now_ms = self.term.now_ms();
            let ended = open(now_ms);
            self.refill_for(ended, Duration::from_millis(window_ms - now_ms % window_ms))
                .await;
            if let Err(e) = self.close_window(ended).await {
                tracing::warn!(window = ended.0, error = %e, "a window was not planned");
            }
        }
    }

    /// Begins with the configured policy; whether it can. Windows are collected and kept without it as well: it learns from
    /// them once what is wrong was mended.
    async fn begin(&self, policy: PolicyName, open: WindowId) -> bool {
        let begun = self.set_balancer(Some(policy), open, false).await;
        if let Err(error) = &begun {
            tracing::error!(%error, "the balancer cannot begin, and tries again in the next window");
        }
        begun.is_ok()
    }

    /// Chooses the policy and makes its first plan, for the window that is open.
    pub(crate) async fn set_balancer(
        &self,
        policy: Option<PolicyName>,
        open: WindowId,
        replicas: bool,
    ) -> Result<PlanOutcome, BalanceError> {
        let mut balancer = self.balancer.clone().lock_owned().await;
        let Some(policy) = policy else {
            *balancer = Balancer::default();
            self.restart_planning(None).await;
            return Ok(PlanOutcome::default());
        };
        let (sources, forecaster) = self.models.load_forecaster(policy, open).await?;
        // The first forecast must not undo the reactions that were made while it was loading.
        if balancer.policy.is_some() || self.term.policy() != Some(policy) {
            self.restart_planning(Some(policy)).await;
        }
        *balancer = Balancer {
            policy: Some(policy),
            forecaster,
            sources,
        };
        let forecast = balancer
            .forecaster
            .as_ref()
            .map(|forecaster| forecaster.forecast(open));
        let model = balancer
            .forecaster
            .as_ref()
            .map_or("", |forecaster| forecaster.name())
            .to_owned();
        let mut outcome = PlanOutcome {
            model,
            ..PlanOutcome::default()
        };
        let balancer = Arc::new(balancer);
        let proposals = match forecast {
            Some(forecast) if replicas => {
                self.settle(&balancer, policy, &forecast, &mut outcome).await?;
                return Ok(outcome);
            }
            Some(forecast) => {
                let balancer = balancer.clone();
                self.term
                    .off_runtime(self, move |this| {
                        this.plan(&balancer, policy, &forecast, open, Mode::Homes)
                    })
                    .await?
            }
            None => self.spread_by_number(open),
        };
        self.migrator
            .carry_through(&mut outcome, proposals, HOMES_SETTLE)
            .await;
        Ok(outcome)
    }

    async fn restart_planning(&self, policy: Option<PolicyName>) {
        self.term
            .off_runtime(self, |this| *lock(&this.memory) = PlanMemory::default())
            .await;
        self.term.change_policy(policy);
    }

    /// Ends a window and places the next one.
    async fn close_window(&self, window: WindowId) -> Result<(), BalanceError> {
        let mut balancer = self.balancer.clone().lock_owned().await;
        let open = self.term.state().window();
        if window < open {
            return Err(BalanceError::StaleWindow {
                asked: window.0,
                open: open.0,
            });
        }
        let counted = self.collect(window).await;
        self.partitioner.review_boundaries(&counted).await;
        let closed = Command::CloseWindow {
            window,
            now_ms: self.term.now_ms(),
        };
        self.term.write(&closed).await.ok_or(BalanceError::Deposed)?;
        let counts = self.models.window_counts(&counted);
        if let Some(ppm) = counted.lease_reads_ppm() {
            self.planning().lease_reads_ppm = Some(ppm);
        }
        let exists = |shard| self.term.state().shard(shard).is_some();
        self.planning().write_sizes.observe(&counted, exists);
        let lease_reads = self.lease_reads_ppm();
        self.record_gains(window, &counted, lease_reads).await;
        let windows = self.models.archive_window(&counts).await;
        if let Err(error) = self.models.renew_forecaster(&mut balancer, window).await {
            tracing::warn!(%error, "what forecasts stays as it is, and is renewed once that can be read");
        }
        let next = WindowId(window.0 + 1);
        let planning =
            move |this: &Self| (this.plan_window(&mut balancer, next, &counts, &counted), balancer);
        // The balancer stays locked until the plan is proposed.
        let (planned, _balancer) = self.term.off_runtime(self, planning).await;
        if let Some(WindowPlan {
            policy,
            model,
            mut proposals,
            affinities,
        }) = planned?
        {
            self.models.retrain_if_due(policy, &model, windows);
            self.models.defer_upkeep(&mut proposals);
            let recording = async {
                for entry in &affinities {
                    self.term.write(entry).await;
                }
            };
            tokio::join!(recording, self.migrator.propose_all(proposals));
        }
        Ok(())
    }

    /// Learns from the window that has ended and plans the `next`; `None` without a forecaster.
    fn plan_window(
        &self,
        balancer: &mut Balancer,
        next: WindowId,
        counts: &ml::WindowCounts,
        counted: &ClusterWindow,
    ) -> Result<Option<WindowPlan>, BalanceError> {
        let (Some(policy), Some(forecaster)) = (balancer.policy, balancer.forecaster.as_mut()) else {
            return Ok(None);
        };
        if !self.models.keeps_windows() {
            self.inherit_histories(forecaster.as_mut());
        }
        forecaster.observe(counts);
        let (model, forecast) = (forecaster.name().to_owned(), forecaster.forecast(next));
        let is_shadowed = self
            .term
            .state()
            .is_shadowed(placement::Origin::Model, policy.as_str());
        if !is_shadowed && !self.only_reacts(policy, &model) {
            self.anticipate_reads(&forecast);
        }
        let proposals = match follows_windows(policy) {
            true => self.startable(self.plan(balancer, policy, &forecast, next, Mode::HomesAndReplicas)?),
            false => Vec::new(),
        };
        let (view, accessed) = (
            self.copy_placement().view,
            Vec::from_iter(counted.shards.keys().copied()),
        );
        let affinities = affinity_entries(&view, &forecast, &accessed, next, self.term.now_ms());
        Ok(Some(WindowPlan {
            policy,
            model,
            proposals,
            affinities,
        }))
    }

    /// Without archived windows to recount, a new shard begins with its parent's history, and a shard that had
    /// none with that of the one it absorbed.
    fn inherit_histories(&self, forecaster: &mut (dyn Forecaster + Send + Sync)) {
        let state = self.term.state();
        let done = state
            .migrations()
            .values()
            .filter(|migration| migration.state == MigrationState::Done);
        for migration in done {
            if let Some(plan) = &migration.split {
                forecaster.inherit(migration.shard, plan.shard);
            }
            if let Some(plan) = &migration.merge {
                forecaster.inherit(plan.shard, migration.shard);
            }
        }
    }

    /// Has every host hand in its counts.
    async fn collect(&self, window: WindowId) -> ClusterWindow {
        let hosts: Vec<(HostId, String)> = {
            let state = self.term.state();
            let up = state.hosts().values().filter(|host| host.state == HostState::Up);
            up.map(|host| (host.id, host.address.clone())).collect()
        };
        let asking = hosts
            .iter()
            .map(|(host, address)| self.take_window(*host, address, window));
        let reports = join_all(asking).await;
        let mut merged = ClusterWindow::empty(window);
        for ((host, _), report) in hosts.iter().zip(reports) {
            let report = match report {
                Ok(report) => report,
                Err(reason) => {
                    tracing::warn!(%host, window = window.0, reason = reason.to_string(), "a host's counts are missing");
                    continue;
                }
            };
            if let Err(e) = merged.merge(report) {
                tracing::warn!(%host, error = %e, "a host's counts do not fit");
            }
        }
        merged
    }

    async fn take_window(
        &self,
        host: HostId,
        address: &str,
        window: WindowId,
    ) -> Result<WindowReport, CountsError> {
        let cluster_id = self.term.hosts().cluster_id().unwrap_or_default();
        let request = TakeWindowRequest {
            cluster_id,
            to_host: host.0,
            window: window.0,
        };
        let request = &request;
        let ask = |timeout| async move {
            let mut control = self.term.hosts().control(address)?;
            let reply = wire::stall_timeout(timeout, control.take_window(request.clone())).await;
            let reply = reply
                .map_err(|_| CountsError::NoAnswer)?
                .map_err(CountsError::Call)?;
            Ok::<_, CountsError>(reply.into_inner().report)
        };
        // The host counts for the next window by now, and keeps its report in case that the answer was lost.
        let report = match ask(REPORT_TIMEOUT).await {
            Ok(report) => report,
            Err(_) => ask(REPORT_RETRY_TIMEOUT).await?,
        };
        let decode = move || serde_json::from_slice::<WindowReport>(&report);
        let report = self.term.env().blocking.run(decode).await?;
        Ok(report.on_clock(self.workload_ms()))
    }

    /// The proposals of a plan for `window`.
    pub(super) fn proposals(&self, plan: &Plan, policy: PolicyName, window: WindowId) -> Vec<Proposal> {
        let proposal = |planned| self.proposal(planned, policy.as_str(), window);
        plan.proposals.iter().map(proposal).collect()
    }

    pub(super) fn proposal(&self, planned: &PlannedMove, policy: &str, window: WindowId) -> Proposal {
        let life_ms = match planned.kind {
            MoveKind::Home { .. } | MoveKind::Shift { .. } => PROPOSAL_LIFE_MS,
            _ => REPLICAS_SETTLE.as_millis() as u64,
        };
        let now_ms = self.term.now_ms();
        planned.proposal(policy, window, now_ms, now_ms + life_ms)
    }

    /// Plans and moves, round after round, until replicas and homes are where the forecast wants them.
    async fn settle(
        &self,
        balancer: &Arc<OwnedMutexGuard<Balancer>>,
        policy: PolicyName,
        forecast: &Forecast,
        outcome: &mut PlanOutcome,
    ) -> Result<(), BalanceError> {
        let started = tokio::time::Instant::now();
        while let Some(left) = REPLICAS_SETTLE.checked_sub(started.elapsed()) {
            let (balancer, expected) = (balancer.clone(), forecast.clone());
            let planning = move |this: &Self| {
                let (copy, mode) = (this.copy_placement(), Mode::HomesAndReplicas);
                this.judge(&copy, &balancer, policy, &expected, mode, |input, memory| {
                    quorum::settle(input, memory)
                })
            };
            let planned = self.term.off_runtime(self, planning).await?;
            let done = outcome.done;
            self.migrator
                .carry_through(outcome, self.proposals(&planned, policy, forecast.window), left)
                .await;
            if outcome.done == done {
                break;
            }
        }
        Ok(())
    }

    /// Plans for a window that was forecast.
    fn plan(
        &self,
        balancer: &Balancer,
        policy: PolicyName,
        forecast: &Forecast,
        window: WindowId,
        mode: Mode,
    ) -> Result<Vec<Proposal>, BalanceError> {
        let copy = self.copy_placement();
        let planned = self.judge(&copy, balancer, policy, forecast, mode, |input, memory| {
            let mut planned = quorum::plan(input, memory);
            *memory = std::mem::take(&mut planned.memory);
            planned
        })?;
        Ok(self.proposals(&planned, policy, window))
    }

    /// Judges a copy of the placement, under a forecast and with the policy's options and memory.
    pub(super) fn judge<T>(
        &self,
        copy: &PlacementCopy,
        balancer: &Balancer,
        policy: PolicyName,
        forecast: &Forecast,
        mode: Mode,
        judge: impl FnOnce(&QuorumInput<'_>, &mut PlanMemory) -> T,
    ) -> Result<T, BalanceError> {
        let phases = match &balancer.forecaster {
            Some(forecaster) if follows_windows(policy) => forecaster.phases(),
            _ => &Phases::steady(forecast, forecast::HORIZON_WINDOWS),
        };
        let mode = if self.only_reacts(policy, &forecast.model) {
            Mode::Upkeep
        } else {
            mode
        };
        let options = forecast::plan_options(policy, mode, self.lease_reads_ppm());
        let mut memory = lock(&self.memory);
        self.judge_with(copy, &options, forecast, phases, |input| {
            judge(input, &mut memory)
        })
    }

    /// Without a model, the default policy follows clients by reacting alone; its average only informs balance.
    pub(super) fn only_reacts(&self, policy: PolicyName, forecaster: &str) -> bool {
        policy == PolicyName::BurnModel
            && forecaster == forecast::slow_average(&[]).name()
            && self.term.config().balancer.enabled
    }

    /// Calls the planner. Only within [`Term::off_runtime`](crate::term::Term::off_runtime).
    pub(super) fn judge_with<T>(
        &self,
        copy: &PlacementCopy,
        options: &PlanOptions,
        forecast: &Forecast,
        phases: &Phases,
        judge: impl FnOnce(&QuorumInput<'_>) -> T,
    ) -> Result<T, BalanceError> {
        let traffic = self.observer.traffic();
        let conditions = Conditions {
            forecast,
            phases,
            traffic: Some(&traffic),
            rtt: &self.observer.rtt()?,
            costs: &PlanCosts::for_window(self.term.window_length().as_ms())
                .under_cpu_wait(self.observer.cpu_shortage()),
            options,
        };
        Ok(copy.judge(conditions, judge))
    }

    /// The placement as it stands, limited to what may move and to the room that hosts have.
    pub(super) fn copy_placement(&self) -> PlacementCopy {
        let (bytes, readings) = (self.observer.shard_bytes(), self.observer.readings());
        let (opening, cpu_shortage) = (self.observer.opening_hosts(), self.observer.cpu_shortage());
        let write_bytes = self.planning().write_sizes.means();
        let state = self.term.state();
        let mut copy = PlacementCopy::of(&state, &bytes).with_write_bytes(write_bytes);
        for shard in self
            .partitioner
            .merging()
            .into_iter()
            .chain(self.partitioner.splitting(&state, cpu_shortage))
        {
            copy.view
                .shards
                .entry(shard)
                .and_modify(|shard| shard.busy = true);
        }
        Room::of(&state, &readings).restrict(&mut copy.view);
        // A host that has just restarted looks idle, but can take neither homes nor copies yet.
        for (id, host) in &mut copy.view.hosts {
            if opening.contains(id) && host.accepts() {
                host.admission = placement::Admission::Cordoned;
            }
        }
        copy
    }

    pub(super) fn planning(&self) -> MutexGuard<'_, Planning> {
        lock(&self.planning)
    }

    pub(super) fn lease_reads_ppm(&self) -> u32 {
        let expected = self.term.config().balancer.lease_reads_ppm;
        self.planning().lease_reads_ppm.unwrap_or(expected)
    }

    /// The policy without a forecast: each shard's home is the voter that its number picks.
    fn spread_by_number(&self, window: WindowId) -> Vec<Proposal> {
        let now_ms = self.term.now_ms();
        let state = self.term.state();
        let picked = state.data_shards().filter_map(|shard| {
            let voters: Vec<HostId> = shard
                .voters()
                .map(|(_, host)| host)
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect();
            let to = *voters.get(usize::try_from(shard.id.0).ok()?.checked_rem(voters.len())?)?;
            (shard.home_host() != Some(to)).then(|| Proposal {
                shard: shard.id,
                kind: ProposalKind::Home { to },
                basis: shard.epoch,
                origin: placement::Origin::Balance,
                expires_ms: now_ms + PROPOSAL_LIFE_MS,
                reasons: Reasons {
                    policy: PolicyName::StaticHash.as_str().to_owned(),
                    text: "homes are spread by shard number".to_owned(),
                    ..Reasons::default()
                },
                window,
                now_ms,
            })
        });
        picked.collect()
    }
}
