//! `godwit kv --entity`: the key commands within one entity. Their output has no revisions.

use client::entity::{
    Change, Entity, EntityError, EntityTransaction, EntityUpdate, Outcome, Page, Pair, ResumeToken,
};
use client::{Action, ActionResult, Client, Compare, Expiry, KeyRange, KeyValue, ReadMode, Transacted};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde_json::json;

use super::command::{Verb, exit, range_of};
use super::flags::{AddArgs, CasArgs, ChangesArgs, DeleteArgs, GetArgs, KvVerb, PutArgs, WatchArgs};
use super::pairs::pair_document;
use super::range_flags::RangeArgs;
use super::{bulk, watch};
use crate::output::notice;
use crate::text::{counted, escaped, octets};
use crate::{Exit, VerbError};

/// Whether accesses count as the use of an entity, which can make it move.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Active,
    Passive,
}

impl Access {
    pub(crate) fn entity(self, client: &Client, name: &str) -> Result<Entity, EntityError> {
        let entity = client.entity_named(name)?;
        Ok(match self {
            Self::Active => entity,
            Self::Passive => entity.passive(),
        })
    }
}

/// Refuses what rests on a shard's revisions or leases, or on previous values.
pub(crate) fn check(verb: &KvVerb) -> Result<(), VerbError> {
    use KvVerb::{
        Add, Append, Cas, Changes, Compact, Count, Delete, Export, Get, History, Import, Lease, Locate, Put,
        Scan, Txn, Watch,
    };
    Err(VerbError::NotInEntity(match verb {
        Put(put) if put.lease.is_some() => "--lease",
        Put(PutArgs { previous: true, .. })
        | Delete(DeleteArgs { previous: true, .. })
        | Watch(WatchArgs { previous: true, .. }) => "--previous",
        Get(get) if get.revision.is_some() || get.snapshot.is_some() => "a revision or snapshot",
        Scan(scan) if scan.revision.is_some() || scan.snapshot.is_some() || scan.print_snapshot => {
            "a revision or snapshot"
        }
        Watch(watch) if watch.after.is_some() || watch.snapshot.is_some() || watch.resume.is_some() => {
            "a revision or snapshot"
        }
        Watch(watch) if watch.consistent || watch.progress => "--consistent or --progress",
        Count(range) | Export(range) if range.snapshot.is_some() => "--snapshot",
        Cas(cas) if cas.expect.if_revision.is_some() => "--if-revision",
        Locate { .. } => "`kv locate`; use `godwit collection explain`",
        History(_) => "`kv history`",
        Lease(_) => "`kv lease`",
        Compact(_) => "`kv compact`",
        Put(_) | Add(_) | Append(_) | Get(_) | Delete(_) | Scan(_) | Count(_) | Export(_) | Import(_)
        | Cas(_) | Txn(_) | Watch(_) | Changes(_) => return Ok(()),
    }))
}

impl Verb<'_> {
    /// Waits for the cleanup of a creation, whose keys would otherwise stay locked after the process has ended.
    pub(crate) async fn with_entity<T>(
        &self,
        name: &str,
        operation: impl AsyncFnOnce(&Client, &Entity) -> Result<T, EntityError>,
    ) -> Result<T, VerbError> {
        let client = self.open().await?.client;
        let result = Box::pin(operation(&client, &self.access.entity(&client, name)?)).await;
        client.flush().await;
        Ok(result?)
    }

    pub(crate) async fn put_in(&mut self, name: &str, put: PutArgs) -> Result<Exit, VerbError> {
        let (key, value) = (
            self.encoding.decode(&put.key)?,
            self.value_of(put.value, put.value_file)?,
        );
        let ttl = put.ttl.map_or(Expiry::Never, Expiry::After);
        self.with_entity(name, async |_, it| it.put_with_ttl(key.clone(), value, ttl).await)
            .await?;
        self.print_either(&json!({ "key": octets(&key) }), "written")
    }

    pub(crate) async fn add_in(&mut self, name: &str, add: AddArgs) -> Result<Exit, VerbError> {
        let key = self.encoding.decode(&add.key)?;
        let ttl = add.ttl.map_or(Expiry::Never, Expiry::After);
        let sum = self
            .with_entity(name, async |_, it| {
                it.add_with_ttl(key.clone(), add.delta, ttl).await
            })
            .await?;
        self.print_either(&json!({ "key": octets(&key), "value": sum }), &sum.to_string())
    }

    pub(crate) async fn get_in(&mut self, name: &str, get: GetArgs) -> Result<Exit, VerbError> {
        let key = self.encoding.decode(&get.key)?;
        let pair = self
            .with_entity(name, async |_, it| it.get(key.clone()).await)
            .await?
            .map(unversioned);
        let document = json!({ "key": octets(&key), "pair": pair.as_ref().map(pair_document) });
        self.print_found(&get, &document, pair)
    }

    pub(crate) async fn delete_in(&mut self, name: &str, args: DeleteArgs) -> Result<Exit, VerbError> {
        if args.prefix || args.end.is_some() {
            let range = self.range_to_delete(args)?;
            let keys = self
                .with_entity(name, async |_, it| it.delete_range(range).await)
                .await?;
            return self.print_deleted(keys);
        }
        let key = self.encoding.decode(&args.key)?;
        let existed = self
            .with_entity(name, async |_, it| it.delete(key.clone()).await)
            .await?;
        let text = if existed { "deleted" } else { "absent" };
        self.print_either(&json!({ "key": octets(&key), "existed": existed }), text)
    }

    pub(crate) async fn compare_and_set_in(&mut self, name: &str, cas: CasArgs) -> Result<Exit, VerbError> {
        let key = self.encoding.decode(&cas.key)?;
        let put = Action::put(key.clone(), self.encoding.decode(&cas.value)?);
        let compare = match cas.expect.if_value {
            Some(value) => Compare::value(key.clone(), self.encoding.decode(&value)?),
            None => Compare::absent(key.clone()),
        };
        let swap = self.with_entity(name, async |client, it| {
            let transaction = EntityTransaction::new().when_in(it, compare).then_in(it, put);
            client.transact_entities(transaction).await
        });
        let applied = swap.await?.succeeded();
        let text = if applied { "written" } else { "not written" };
        self.print_either(&json!({ "key": octets(&key), "applied": applied }), text)?;
        Ok(exit(applied))
    }

    pub(crate) async fn count_in(&mut self, name: &str, args: RangeArgs) -> Result<Exit, VerbError> {
        let range = range_of(&args.start, &args.end, args.prefix.as_deref(), self.encoding)?;
        let count = self
            .with_entity(name, async |_, it| it.count(range).await)
            .await?;
        self.print_either(&json!({ "count": count }), &count.to_string())
    }

    pub(crate) async fn export_in(&mut self, name: &str, args: RangeArgs) -> Result<Exit, VerbError> {
        let range = range_of(&args.start, &args.end, args.prefix.as_deref(), self.encoding)?;
        let client = self.open().await?.client;
        let (entity, mut keys) = (client.entity_named(name)?.passive(), 0);
        if bulk::reads_stale(&client) {
            let mut pairs = scan(entity, range, Order::Ascending);
            while let Some(pair) = pairs.try_next().await? {
                bulk::write_line(&mut *self.out, Some(name), &pair.key, &pair)?;
                keys += 1;
            }
        } else if let Some((snapshot, stored)) = entity.stored_snapshot(&range).await? {
            keys = bulk::export_scan(&client, &range, snapshot.scan(stored, usize::MAX), self.out).await?;
        }
        notice(format!("exported {}", counted(keys, "key")));
        Ok(Exit::Ok)
    }

    /// Prints `reset` before each whole state, whose keys count as changes. Ends only after a whole state or transaction.
    pub(crate) async fn watch_in(&mut self, name: &str, args: WatchArgs) -> Result<Exit, VerbError> {
        let (range, mut printed) = (watch::range_of(&args, self.encoding)?, 0);
        let mut watch = self.with_entity(name, async |_, it| it.watch().await).await?;
        loop {
            let changes = match watch.next().await? {
                EntityUpdate::Changes(changes) => changes,
                EntityUpdate::State(pairs) => {
                    self.print_either(&json!({ "event": "reset" }), "reset")?;
                    pairs.into_iter().map(Change::Put).collect()
                }
            };
            for change in changes {
                let (Change::Put(Pair { key, .. }) | Change::Delete(key)) = &change;
                if range.contains(key) {
                    self.print_change(change)?;
                    printed += 1;
                }
            }
            if args.count.is_some_and(|count| printed >= count) {
                return Ok(Exit::Ok);
            }
        }
    }

    /// Ends only after a whole batch, where its token resumes.
    pub(crate) async fn changes_in(&mut self, name: &str, args: ChangesArgs) -> Result<Exit, VerbError> {
        let (prefix, mut printed) = (self.encoding.decode(&args.prefix)?, 0);
        let mut batches = self
            .with_entity(name, async |_, it| it.changes(prefix, args.resume).await)
            .await?;
        loop {
            if args.print_tokens || self.json {
                let token = batches.resume_token().to_string();
                let document = json!({ "event": "token", "resume_token": token });
                self.print_either(&document, &format!("token\t{token}"))?;
            }
            if args.count.is_some_and(|count| printed >= count) {
                return Ok(Exit::Ok);
            }
            let batch = batches.next().await?;
            printed += u64::from(batch.reset) + batch.changes.len() as u64;
            if batch.reset {
                self.print_either(&json!({ "event": "reset" }), "reset")?;
            }
            for change in batch.changes {
                self.print_change(change)?;
            }
        }
    }

    fn print_change(&mut self, change: Change) -> Result<Exit, VerbError> {
        let (event, fields, pair) = match change {
            Change::Put(pair) => {
                let fields = format!("{}\t{}", escaped(&pair.key), escaped(&pair.value));
                ("put", fields, pair_document(&unversioned(pair)))
            }
            Change::Delete(key) => ("delete", escaped(&key), json!({ "key": octets(&key) })),
        };
        self.print_either(
            &json!({ "event": event, "pair": pair }),
            &format!("{event}\t{fields}"),
        )
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

type Pairs = LocalBoxStream<'static, Result<KeyValue, VerbError>>;

/// The pairs of all pages.
pub(crate) fn scan(entity: Entity, range: KeyRange, order: Order) -> Pairs {
    let pages = stream::try_unfold((entity, Some(range)), move |(entity, rest)| async move {
        let Some(range) = rest else { return Ok(None) };
        let (page, rest) = page(&entity, range, order).await?;
        let pairs = stream::iter(page.pairs).map(|pair| Ok(unversioned(pair)));
        Ok::<_, VerbError>(Some((pairs, (entity, rest))))
    });
    pages.try_flatten().boxed_local()
}

/// The same with the token for the changes that they may lack. So no page may be staler than the first.
pub(crate) async fn scan_with_token(
    client: &Client,
    (name, access): (&str, Access),
    range: KeyRange,
    order: Order,
) -> Result<(Pairs, ResumeToken), VerbError> {
    let (first, rest) = page(&access.entity(client, name)?, range, order).await?;
    let later = match client.read_mode() {
        ReadMode::Stale(_) => access.entity(&client.with_read_mode(ReadMode::Follower), name)?,
        _ => access.entity(client, name)?,
    };
    let rest = stream::iter(rest.map(|rest| scan(later, rest, order))).flatten();
    let pairs = stream::iter(first.pairs).map(|pair| Ok::<_, VerbError>(unversioned(pair)));
    Ok((pairs.chain(rest).boxed_local(), first.resume_token))
}

/// The first page, and the rest of the range.
async fn page(entity: &Entity, range: KeyRange, order: Order) -> Result<(Page, Option<KeyRange>), VerbError> {
    let page = match order {
        Order::Ascending => entity.scan(range.clone(), 0).await?,
        Order::Descending => entity.scan_reverse(range.clone(), 0).await?,
    };
    let rest = page.next.clone().map(|next| match order {
        Order::Ascending => KeyRange { start: next, ..range },
        Order::Descending => KeyRange { end: next, ..range },
    });
    Ok((page, rest))
}

/// The outcome in the form that plain transactions print, without the revisions of entities' keys.
pub(crate) fn transacted(outcome: &Outcome) -> Transacted {
    let mut results = outcome.results();
    for (index, result) in results.iter_mut().flatten().enumerate() {
        let pairs = match result {
            ActionResult::Read(pair) => pair.as_mut_slice(),
            ActionResult::Scanned { pairs, .. } => pairs.as_mut_slice(),
            ActionResult::Changed { .. } | ActionResult::RangeDeleted { .. } => continue,
        };
        for pair in pairs
            .iter_mut()
            .filter(|pair| outcome.token(index, pair).is_some())
        {
            pair.mod_revision = 0;
        }
    }
    Transacted {
        revision: 0,
        succeeded: outcome.succeeded(),
        results,
    }
}

pub(crate) fn unversioned(pair: Pair) -> KeyValue {
    KeyValue {
        key: pair.key,
        value: pair.value,
        expires_at_ms: pair.expires_at_ms,
        ..KeyValue::default()
    }
}
