//! Checks native requests against their caller's grants.
//!
//! Mutations are decoded with the state machine's own types, so that what is checked is what will be applied.
//! No match here has a default case: a new operation does not compile until it says what it needs.

use std::sync::Arc;

use bytes::Bytes;
use client::proto::request::Op;
use client::proto::{Code, Enqueue, Error, Reply, Validate, reply::Result as Answer};
use placement::auth::{ClusterRole, KeySet, Mode, Permissions};
use placement::{KeyRange, ShardId};
use ring::digest::{Context, Digest, SHA256};
use storage::shard::LeaseUse;
use storage::shard::command::{Act, Action, KeyRun, Mutation, Operation, Transaction};
use storage::shard::intents::{Step, StepKind};

use super::claims::{self, Subject};
use super::contention::Reader;
use super::decoded::Decoded;
use super::map_view::MapView;
use super::reply;
use crate::host::{Host, ShardMap};
use crate::security::Verb::{self, Read, Write};
use crate::security::{Actor, Denied, Security, User};

/// The part of a request id that names the request.
pub(super) const REQUEST_NAME_BYTES: usize = 16;

/// One caller's rights, looked up once for a frame of requests.
pub(in crate::service) struct Guard<'a> {
    host: &'a Host,
    security: &'a Security,
    actor: &'a Actor,
    mode: Mode,
    permissions: Result<Arc<Permissions>, Denied>,
}

impl<'a> Guard<'a> {
    pub(in crate::service) fn new(host: &'a Host, actor: &'a Actor) -> Self {
        let rights = host.security().rights();
        Self {
            host,
            security: host.security(),
            actor,
            mode: rights.auth.mode,
            permissions: rights.of(actor).cloned(),
        }
    }

    /// The refusal of a request, if any. A permitted mutation is bound to its user.
    pub(super) fn refusal(&self, request: &mut Decoded) -> Option<Reply> {
        if self.actor.is_host() || self.mode < Mode::Observe && self.actor.user().is_none() {
            return None;
        }
        let (action, checked) = match &request.op {
            Some(Op::Get(get)) => ("get", self.key(Read, &get.key)),
            Some(Op::History(history)) => ("history", self.key(Read, &history.key)),
            Some(Op::Scan(scan)) => ("scan", self.range(Read, &scan.start, &scan.end)),
            Some(Op::Validate(validate)) => ("validate", self.validate(validate)),
            Some(Op::Enqueue(enqueue)) => ("transaction", self.enqueue(enqueue)),
            // Its keys are checked in the reply.
            Some(Op::LeaseStatus(_)) => ("lease status", self.lease(Read)),
            Some(Op::Mutation(_)) => ("write", self.mutation(request)),
            None => ("unknown", Err(Denied::Unknown)),
        };
        let mut error = self.enforce(action, checked).err()?;
        if let Some(advice) = self.naming_advice(request) {
            error.message = format!("{}. {advice}", error.message);
        }
        Some(reply::failure(request.id, error))
    }

    /// Without it, a user who is confined to one entity would ask for a grant on the whole collection.
    fn naming_advice(&self, request: &Decoded) -> Option<String> {
        self.permissions.as_ref().ok()?;
        let (start, end) = match request.op.as_ref()? {
            Op::Get(get) => (&get.key, &get.key),
            Op::History(history) => (&history.key, &history.key),
            Op::Scan(scan) => (&scan.start, &scan.end),
            Op::Validate(validate) => validate.spans.first().map(|span| (&span.start, &span.end))?,
            Op::Enqueue(_) | Op::LeaseStatus(_) | Op::Mutation(_) => return None,
        };
        claims::naming_advice(&self.host.map().collections, start, end)
    }

    /// What the caller may see of `map`.
    pub(in crate::service) fn view(&self, map: Arc<ShardMap>) -> MapView {
        let mut granted = self.readable();
        granted.add(&self.writable());
        MapView::new(map, &granted)
    }

    /// Hides the boundaries in a reply, and withholds a lease's status if it names a key that the caller may
    /// not read.
    pub(super) fn screen(&self, mut reply: Reply) -> Reply {
        let lease = match &mut reply.result {
            Some(Answer::Lease(lease)) => lease,
            Some(Answer::Error(error)) if !error.routes.is_empty() => {
                error.routes = self.view(self.host.map()).encoded_routes(error.routes.clone());
                return reply;
            }
            _ => return reply,
        };
        self.view(self.host.map()).raise(&mut lease.key);
        let is_readable = self
            .permissions
            .as_ref()
            .is_ok_and(|granted| lease.keys.iter().all(|key| granted.read.contains(key)));
        match self.enforce(
            "lease status",
            is_readable.then_some(()).ok_or(Denied::Lease(Read)),
        ) {
            Ok(()) => reply,
            Err(error) => reply::failure(reply.id, error),
        }
    }

    #[expect(clippy::result_large_err, reason = "the error is the message that is sent")]
    pub(super) fn admit_watch(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        let map = self.host.map();
        let subject = match claims::subject(&map.collections, start, end) {
            // A write grant is not enough, since only the loss of read access ends a watch.
            Subject::Bookkeeping(name) => Subject::Entity(name),
            subject => subject,
        };
        let checked = self.subject(Read, subject, start, (!end.is_empty()).then_some(end));
        self.enforce("watch", checked)
    }

    #[expect(clippy::result_large_err, reason = "the error is the message that is sent")]
    pub(super) fn admit_move(&self, locator: &[u8]) -> Result<(), Error> {
        if self.actor.is_host() || self.mode < Mode::Observe && self.actor.user().is_none() {
            return Ok(());
        }
        self.enforce("move", self.key(Write, locator))
    }

    /// The keys that the caller can read in the present mode.
    pub(super) fn readable(&self) -> KeySet {
        match &self.permissions {
            _ if self.mode < Mode::Require => KeySet::all(),
            Ok(permissions) => permissions.read.clone(),
            Err(_) => KeySet::default(),
        }
    }

    /// The keys that the caller can write in the present mode.
    pub(super) fn writable(&self) -> KeySet {
        match &self.permissions {
            _ if self.mode < Mode::Require => KeySet::all(),
            Ok(permissions) => permissions.write.clone(),
            Err(_) => KeySet::default(),
        }
    }

    /// Whether the caller can write these keys in the present mode.
    pub(super) fn may_write(&self, keys: &KeyRange) -> bool {
        let (start, end) = (&keys.start, keys.end.as_deref());
        let covers = |granted: &Permissions| {
            let map = self.host.has_collections().then(|| self.host.map());
            match map
                .as_ref()
                .map(|map| claims::subject(&map.collections, start, end.unwrap_or_default()))
            {
                Some(Subject::Entity(name) | Subject::Bookkeeping(name)) => {
                    granted.write.contains(name.as_bytes())
                }
                // Nobody writes such a range.
                Some(Subject::Keys(collections)) if !collections.is_empty() => false,
                Some(Subject::Keys(_)) | None => granted.write.covers(start, end),
            }
        };
        self.mode < Mode::Require || self.permissions().is_ok_and(covers)
    }

    /// Who pays for the caller's gates.
    pub(super) fn reader(&self) -> Reader {
        match (self.actor.user(), &self.permissions) {
            (Some(user), Ok(granted)) if !granted.has(ClusterRole::Backup) => Reader::User(user.name.clone()),
            _ => Reader::Trusted(self.actor.remote),
        }
    }

    #[expect(clippy::result_large_err, reason = "the error is the message that is sent")]
    fn enforce(&self, action: &str, checked: Result<(), Denied>) -> Result<(), Error> {
        self.security
            .enforce(self.actor, action, checked)
            .map_err(|denied| {
                let code = if denied.is_temporary() {
                    Code::Unavailable
                } else {
                    Code::PermissionDenied
                };
                reply::problem(code, denied.to_string())
            })
    }

    fn permissions(&self) -> Result<&Permissions, Denied> {
        self.permissions.as_deref().map_err(Denied::clone)
    }

    fn key(&self, verb: Verb, key: &[u8]) -> Result<(), Denied> {
        self.stored_keys(verb, key, Some(key))
    }

    /// An empty end means the shard's, which a merge can move. So it needs all later keys.
    fn range(&self, verb: Verb, start: &[u8], end: &[u8]) -> Result<(), Denied> {
        self.stored_keys(verb, start, (!end.is_empty()).then_some(end))
    }

    /// A grant names an entity wherever that is stored.
    fn stored_keys(&self, verb: Verb, start: &[u8], end: Option<&[u8]>) -> Result<(), Denied> {
        if !self.host.has_collections() {
            return self.subject(verb, Subject::Keys(Vec::new()), start, end);
        }
        let map = self.host.map();
        let subject = claims::subject(&map.collections, start, end.unwrap_or_default());
        self.subject(verb, subject, start, end)
    }

    fn subject(
        &self,
        verb: Verb,
        subject: Subject<'_>,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<(), Denied> {
        let granted = self.permissions()?;
        let check = |start: &[u8], end: Option<&[u8]>| {
            self.security.check_keys(self.actor, granted, verb, start, end)
        };
        match subject {
            Subject::Bookkeeping(name) if verb == Read && granted.write.contains(name.as_bytes()) => Ok(()),
            Subject::Bookkeeping(name) | Subject::Entity(name) => {
                check(name.as_bytes(), Some(name.as_bytes()))
            }
            Subject::Keys(collections) => {
                for name in collections {
                    let whole = client::KeyRange::prefix(format!("{name}/"));
                    check(&whole.start, Some(&whole.end))?;
                }
                check(start, end)
            }
        }
    }

    /// The key in a lease's request only picks the shard. What counts is the keys that are attached.
    fn lease(&self, verb: Verb) -> Result<(), Denied> {
        let granted = self.permissions()?;
        let keys = if verb == Read {
            &granted.read
        } else {
            &granted.write
        };
        (!keys.is_empty()).then_some(()).ok_or(Denied::Lease(verb))
    }

    fn change(&self, key: &[u8], returns_previous: bool) -> Result<(), Denied> {
        self.key(Write, key)?;
        if returns_previous {
            self.key(Read, key)
        } else {
            Ok(())
        }
    }

    fn mutation(&self, request: &mut Decoded) -> Result<(), Denied> {
        let mutation = request.mutation().ok_or(Denied::Unknown)?;
        let operation = mutation.operation.as_ref().ok_or(Denied::Unknown)?;
        // In every mode, since a retry must name the same session after the mode has changed.
        if let Some(user) = self.actor.user() {
            let overrides = Mutation {
                unwritable: self.unwritable(operation),
                is_within_share: (!mutation.request_id.is_empty()).then(|| {
                    crate::sync::lock(&self.security.request_ids).count(&user.name, self.host.now_ms())
                }),
                ..bound_ids(&user.name, mutation, request.open_session_ms)
            };
            request.amend(&overrides);
        }
        let operation = request.operation().ok_or(Denied::Unknown)?;
        self.lease_owners(ShardId(request.shard_id), operation)?;
        if let Some(entity) = request.mutation().and_then(|it| it.entity.as_ref()) {
            entity
                .markers
                .iter()
                .try_for_each(|marker| self.key(Read, marker))?;
            if !entity.owner.is_empty() {
                self.key(Write, &entity.owner)?;
            }
        }
        match operation {
            Operation::Put(put) => self.change(&put.key, put.reads()),
            Operation::Delete(delete) => self.change(&delete.key, delete.return_previous),
            Operation::CompareAndSet(swap) => self.change(&swap.key, true),
            Operation::Transaction(transaction) => self.transaction(transaction),
            Operation::Compact(_) | Operation::SkipRevisions(_) => self.range(Write, &[], &[]),
            Operation::GrantLease(_) | Operation::KeepLease(_) | Operation::RevokeLease(_) => {
                self.lease(Write)
            }
            Operation::Step(step) => self.step(step),
            Operation::OpenSession(_) => self.permissions().map(drop),
        }
    }

    /// In other shards a lease can hold any key that its owner may write, so controlling it takes all of the
    /// owner's write grants. A key that the owner may not write would keep the owner from renewing.
    fn lease_owners(&self, shard: ShardId, operation: &Operation) -> Result<(), Denied> {
        for (lease, usage) in operation.lease_uses() {
            let owner = self
                .host
                .native_shard(shard)
                .and_then(|local| local.store.lease_owner(lease));
            let Some(name) = owner else { continue };
            let rights = self.security.rights();
            let owner = User {
                password_version: rights
                    .auth
                    .cluster
                    .users
                    .get(&name)
                    .map(|user| user.password_version),
                name,
                keyspace: None,
            };
            let Ok(owners) = rights.of_user(&owner, None) else {
                continue;
            };
            let is_harmless = match usage {
                LeaseUse::Attach(key) => owners.write.contains(key),
                LeaseUse::Renew => true,
                LeaseUse::Control => false,
            };
            if !is_harmless && !self.permissions()?.write.includes(&owners.write) {
                return Err(Denied::Lease(Write));
            }
        }
        Ok(())
    }

    fn transaction(&self, transaction: &Transaction) -> Result<(), Denied> {
        self.permissions()?;
        transaction
            .compares
            .iter()
            .try_for_each(|compare| self.key(Read, &compare.key))?;
        self.actions(&transaction.then)?;
        self.actions(&transaction.otherwise)
    }

    /// Its gate delays only writes to these spans. The answer tells whether anchors lie in the lost ranges.
    fn validate(&self, validate: &Validate) -> Result<(), Denied> {
        self.permissions()?;
        validate
            .lost
            .iter()
            .try_for_each(|run| self.range(Read, &run.start, &run.end))?;
        validate
            .spans
            .iter()
            .try_for_each(|span| self.range(Read, &span.start, &span.end))
    }

    fn enqueue(&self, enqueue: &Enqueue) -> Result<(), Denied> {
        self.permissions()?;
        enqueue
            .reads
            .iter()
            .try_for_each(|run| self.range(Read, &run.start, &run.end))?;
        enqueue
            .writes
            .iter()
            .try_for_each(|run| self.range(Write, &run.start, &run.end))
    }

    /// A step's id is bound to its user, so it reaches only parts that passed this check. The anchor needs
    /// write access because recovery fences it.
    fn step(&self, step: &Step) -> Result<(), Denied> {
        let part = match &step.kind {
            Some(StepKind::Prepare(part)) => part,
            Some(StepKind::Commit(commit)) => &commit.part,
            Some(StepKind::Resolve(_) | StepKind::Forget(())) => return self.key(Write, &step.id.anchor),
            Some(StepKind::Cancel(())) => return self.permissions().map(drop),
            Some(StepKind::Decide(())) => return Err(Denied::NotHost),
            None => return Err(Denied::Unknown),
        };
        self.key(Write, &step.id.anchor)?;
        part.reads
            .iter()
            .try_for_each(|span| self.range(Read, &span.start, &span.end))?;
        self.actions(&part.writes)
    }

    fn actions(&self, actions: &[Action]) -> Result<(), Denied> {
        actions.iter().try_for_each(|action| match &action.act {
            Some(Act::Put(put)) => match put.appended_keys() {
                Some(keys) => self.range(Write, &keys.start, &keys.end),
                None => self.change(&put.key, put.reads()),
            },
            Some(Act::Delete(delete)) => self.change(&delete.key, delete.return_previous),
            Some(Act::Get(get)) => self.key(Read, &get.key),
            Some(Act::Scan(scan)) => self.range(Read, &scan.start, &scan.end),
            Some(Act::DeleteRange(range)) => self.range(Write, &range.start, &range.end),
            None => Err(Denied::Unknown),
        })
    }

    fn unwritable(&self, operation: &Operation) -> Vec<KeyRun> {
        let confined = self
            .permissions
            .iter()
            .filter(|_| self.mode == Mode::Require && !operation.leases().is_empty());
        let gaps = confined.flat_map(|permissions| permissions.write.gaps());
        gaps.map(|gap| KeyRun {
            start: gap.start.into(),
            end: gap.end.unwrap_or_default().into(),
        })
        .collect()
    }
}

/// The session, request and transaction ids in a namespace of the user's own, so that nobody
/// can replay or block another's. A new lease or session gets the user as its owner.
fn bound_ids(user: &str, mutation: &Mutation, open_session_ms: u64) -> Mutation {
    let mut bound = Mutation::default();
    if mutation.session != 0 {
        bound.session = number(&digest(user, &mutation.session.to_be_bytes()));
    }
    if let Some(Operation::Step(_)) = mutation.operation {
        // Protobuf merges this into the client's step.
        let mut step = Box::<Step>::default();
        step.id.owner = number(&digest(user, &[]));
        bound.operation = Some(Operation::Step(step));
    }
    if open_session_ms != 0
        || matches!(
            mutation.operation,
            Some(Operation::GrantLease(_) | Operation::OpenSession(_))
        )
    {
        bound.user = Bytes::copy_from_slice(user.as_bytes());
    }
    bound.request_id = bound_request_id(user, &mutation.request_id).unwrap_or_default();
    bound
}

pub(super) fn bound_request_id(user: &str, id: &[u8]) -> Option<Bytes> {
    let (name, content) = id.split_at_checked(REQUEST_NAME_BYTES)?;
    let name = digest(user, name);
    Some([&name.as_ref()[..REQUEST_NAME_BYTES], content].concat().into())
}

/// Never 0, which would not override the client's value.
fn number(digest: &Digest) -> u64 {
    digest
        .as_ref()
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
        .max(1)
}

fn digest(user: &str, id: &[u8]) -> Digest {
    let mut context = Context::new(&SHA256);
    context.update(id);
    context.update(user.as_bytes());
    context.finish()
}
