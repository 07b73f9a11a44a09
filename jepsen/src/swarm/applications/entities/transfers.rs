//! Transfers between entities that move, which pay a fee into a plain key. All balances must add up to 0.
//!
//! Interactive transfers also append to a list in both entities, from which strict serializability is checked.

use std::cell::Cell;

use anyhow::anyhow;
use client::entity::EntityTransaction;
use client::{Client, TxError};
use futures_util::future::{join, join_all, try_join, try_join_all};

use super::history::{History, read_of, text};
use super::regions::Regions;
use crate::history::{Action, Outcome, Wrote};
use crate::list_append;
use crate::swarm::applications::Run;

const ACCOUNTS: usize = 4;
const BALANCE: &str = "balance";
const LIST: &str = "list";
const FEE: i64 = 1;
/// New accounts keep the lists short.
const TRANSFERS_PER_BANK: usize = 60;

struct Bank<'a> {
    regions: &'a Regions<'a>,
    history: &'a History,
    number: usize,
    transfers: Cell<usize>,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let (history, mut banks) = (&History::default(), Vec::new());
    while run.is_on() {
        let bank = Bank {
            regions,
            history,
            number: banks.len(),
            transfers: Cell::default(),
        };
        let using = join_all(regions.clients.iter().map(|client| bank.keep_using(client)));
        join(using, bank.keep_moving()).await;
        banks.push(bank);
    }
    let client = &regions.clients[0];
    join_all(
        banks
            .iter()
            .map(|bank| run.settle(BALANCE, async || Ok(bank.audit(client).await?))),
    )
    .await;
    run.report(LIST, history.check(list_append::check));
    regions.check_layout().await;
}

impl Bank<'_> {
    fn is_on(&self) -> bool {
        self.regions.run.is_on() && self.transfers.get() < TRANSFERS_PER_BANK
    }

    /// `index` wraps around.
    fn account(&self, index: usize) -> String {
        format!("{}-{}", self.number, index % ACCOUNTS)
    }

    fn fees(&self) -> String {
        self.regions.run.key(self.number, self.number)
    }

    async fn keep_moving(&self) {
        let run = self.regions.run;
        while self.is_on() {
            run.pause(300).await;
            self.regions.move_away(self.account(run.below(ACCOUNTS))).await;
        }
    }

    async fn keep_using(&self, client: &Client) {
        let run = self.regions.run;
        while self.is_on() {
            let (from, amount) = (run.below(ACCOUNTS), 1 + run.below(1_000) as i64);
            let to = from + 1 + run.below(ACCOUNTS - 1);
            let changes = [(self.account(from), -amount - FEE), (self.account(to), amount)];
            match run.below(4) {
                0 => drop(Box::pin(self.audit(client)).await),
                1 => Box::pin(self.transfer_blindly(client, &changes)).await,
                _ => Box::pin(self.transfer(client, &changes)).await,
            }
            run.pause(800).await;
        }
    }

    async fn transfer_blindly(&self, client: &Client, changes: &[(String, i64)]) {
        let mut transfer = EntityTransaction::new().then(client::Action::add(self.fees(), FEE));
        for (account, delta) in changes {
            transfer = transfer.then_in(
                &self.regions.entity(client, account),
                client::Action::add(BALANCE, *delta),
            );
        }
        if client.transact_entities(transfer).await.is_ok() {
            self.regions.run.note("commits");
        }
    }

    async fn transfer(&self, client: &Client, changes: &[(String, i64)]) {
        let run = self.regions.run;
        let (element, sent) = (
            self.transfers.replace(self.transfers.get() + 1).to_string(),
            run.now(),
        );
        let done = client.run(async |tx| {
            let change = async |(account, delta): &(String, i64)| {
                let entity = tx.entity(&self.regions.entity(client, account)).await?;
                let (list, _) = try_join(entity.get(LIST), entity.add(BALANCE, *delta)).await?;
                let list = list.map(|pair| text(&pair.value));
                entity.put(
                    LIST,
                    list.as_ref()
                        .map_or(element.clone(), |list| format!("{list},{element}")),
                )?;
                Ok::<_, TxError>((account.clone(), read_of(list)))
            };
            try_join(try_join_all(changes.iter().map(change)), tx.add(self.fees(), FEE)).await
        });
        let (mut actions, outcome) = match done.await {
            Ok((reads, _)) => {
                run.note("commits");
                (reads, Outcome::Ok(Wrote::default()))
            }
            Err(TxError::UnknownOutcome(_)) => (Vec::new(), Outcome::Info),
            Err(_) => (Vec::new(), Outcome::Fail),
        };
        let append = Action::Append { element, outcome };
        actions.extend(
            changes
                .iter()
                .map(|(account, _)| (account.clone(), append.clone())),
        );
        self.history.record(run, sent, actions);
    }

    /// Fails only if the transaction does.
    async fn audit(&self, client: &Client) -> Result<(), TxError> {
        let (run, sent) = (self.regions.run, self.regions.run.now());
        let done = client.run(async |tx| {
            let read = async |index| {
                let entity = tx
                    .entity(&self.regions.entity(client, self.account(index)))
                    .await?;
                try_join(entity.get(BALANCE), entity.get(LIST)).await
            };
            try_join(try_join_all((0..ACCOUNTS).map(read)), tx.get(self.fees())).await
        });
        let (accounts, fees) = done.await?;
        let balances = accounts
            .iter()
            .filter_map(|(pair, _)| text(&pair.as_ref()?.value).parse::<i64>().ok());
        let sum: i64 = balances.chain(fees.and_then(|pair| pair.number())).sum();
        if sum != 0 {
            run.report(&self.fees(), Err(anyhow!("fees and balances add up to {sum}")));
        }
        let lists = accounts
            .into_iter()
            .map(|(_, list)| read_of(list.map(|pair| text(&pair.value))));
        self.history.record(
            run,
            sent,
            (0..ACCOUNTS).map(|index| self.account(index)).zip(lists),
        );
        run.note("audits");
        Ok(())
    }
}
