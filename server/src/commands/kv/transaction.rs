//! `godwit kv txn`: the JSON document that it reads, and the text that it prints.
//!
//! `docs/guide/command-line.md` describes the format.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use client::entity::EntityTransaction;
use client::{
    Action, ActionResult, Client, Compare, Expiry, KeyRange, KeyValue, Property, Relation, SnapshotToken,
    Transacted, Transaction,
};
use serde::Deserialize;

use super::command::failed_write;
use super::entity::Access;
use crate::VerbError;
use crate::input::{LeaseId, Octets, without_bom};
use crate::text::{self, counted, escaped, quoted};

const OPEN_DELETION: &str =
    r#"delete_range needs a first key and an end; {"hex": "00"} and {"hex": "ff"} enclose all text"#;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default, rename = "if")]
    compares: Vec<CompareDocument>,
    #[serde(default)]
    then: Vec<ThenDocument>,
    #[serde(default, rename = "else")]
    otherwise: Vec<ScopedAction>,
}

#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected an action: put with value and at most one of lease and a positive ttl_ms, add with delta, append with value, delete, delete_range, get, scan, count, or destroy with only an entity's name"
)]
enum ThenDocument {
    Destroy { destroy: String },
    Action(ScopedAction),
}

#[derive(Debug, Deserialize)]
struct ScopedAction {
    entity: Option<String>,
    #[serde(flatten)]
    action: ActionDocument,
}

impl ScopedAction {
    /// An absent or empty bound is more often an unset variable than intended.
    fn is_open_deletion(&self) -> bool {
        matches!(&self.action, ActionDocument::DeleteRange { delete_range: start, end }
            if start.0.is_empty() || end.0.is_empty())
    }
}

/// One of the properties, compared as `is` says; or a snapshot token, with an optional part of its range.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CompareDocument {
    entity: Option<String>,
    key: Option<Octets>,
    unchanged: Option<String>,
    start: Option<Octets>,
    end: Option<Octets>,
    #[serde(default)]
    is: RelationDocument,
    value: Option<Octets>,
    version: Option<u64>,
    create_revision: Option<u64>,
    mod_revision: Option<u64>,
    exists: Option<bool>,
    lease: Option<LeaseId>,
}

#[derive(Debug, Default, Deserialize)]
enum RelationDocument {
    #[default]
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = ">")]
    Greater,
    #[serde(rename = "<")]
    Less,
}

#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected an action: put with value and at most one of lease and a positive ttl_ms, add with delta, append with value, delete, delete_range, get, scan or count"
)]
enum ActionDocument {
    Put {
        put: Octets,
        value: Octets,
        #[serde(default)]
        lease: LeaseId,
    },
    PutWithTtl {
        put: Octets,
        value: Octets,
        ttl_ms: NonZeroU64,
    },
    Add {
        add: Octets,
        delta: i64,
        ttl_ms: Option<NonZeroU64>,
    },
    Append {
        append: Octets,
        value: Octets,
        ttl_ms: Option<NonZeroU64>,
    },
    Delete {
        delete: Octets,
    },
    DeleteRange {
        delete_range: Octets,
        #[serde(default)]
        end: Octets,
    },
    Get {
        get: Octets,
    },
    Scan {
        scan: Octets,
        #[serde(default)]
        end: Octets,
        #[serde(default)]
        limit: u32,
        #[serde(default)]
        reverse: bool,
    },
    Count {
        count: Octets,
        #[serde(default)]
        end: Octets,
    },
}

/// What a reply does not repeat of its request: the key or range of each action.
#[derive(Debug)]
pub(crate) struct Outline {
    is_conditional: bool,
    then: Vec<Subject>,
    otherwise: Vec<Subject>,
    destroyed: Vec<String>,
}

impl Outline {
    /// The outcome, then the result of each action. Writes show their own revisions if there is no common one.
    pub(crate) fn describe(
        &self,
        transacted: &Transacted,
        revisions: &[Option<u64>],
        appended: &[Bytes],
    ) -> String {
        let (outcome, subjects) = match (transacted.succeeded, self.is_conditional) {
            (true, false) => ("committed", &self.then),
            (true, true) => ("the comparisons held,", &self.then),
            (false, _) => ("the comparisons did not hold,", &self.otherwise),
        };
        let mut results: String = match &transacted.results {
            Some(results) => subjects
                .iter()
                .zip(results)
                .zip(revisions)
                .filter(|((subject, _), _)| !subject.is_append)
                .map(|((subject, result), own)| {
                    subject.describe(result, own.filter(|_| transacted.revision == 0))
                })
                .collect(),
            None => "the results are unavailable after a retry\n".to_owned(),
        };
        for key in appended {
            results += &format!("appended {}\n", quoted(key));
        }
        for name in self.destroyed.iter().filter(|_| transacted.succeeded) {
            results += &format!("destroyed {}\n", escaped(name.as_bytes()));
        }
        match transacted.revision {
            0 => format!("{}\n{results}", outcome.trim_end_matches(',')),
            revision => format!("{outcome} at revision {revision}\n{results}"),
        }
    }
}

#[derive(Debug)]
struct Subject {
    keys: String,
    is_put: bool,
    /// Its key comes apart from the results.
    is_append: bool,
}

impl Subject {
    fn of(ScopedAction { action, .. }: &ScopedAction) -> Self {
        use ActionDocument::{Add, Append, Count, Delete, DeleteRange, Get, Put, PutWithTtl, Scan};
        let keys = match action {
            Put { put: key, .. }
            | PutWithTtl { put: key, .. }
            | Add { add: key, .. }
            | Append { append: key, .. }
            | Delete { delete: key }
            | Get { get: key } => quoted(&key.0),
            DeleteRange {
                delete_range: start,
                end,
            }
            | Count { count: start, end }
            | Scan { scan: start, end, .. } => text::range(&start.0, &end.0),
        };
        Self {
            keys,
            is_put: matches!(action, Put { .. } | PutWithTtl { .. } | Add { .. }),
            is_append: matches!(action, Append { .. }),
        }
    }

    fn describe(&self, result: &ActionResult, revision: Option<u64>) -> String {
        let line = |pair: &KeyValue| format!("{}\t{}\n", escaped(&pair.key), escaped(&pair.value));
        let effect = match result {
            ActionResult::Changed { existed: true, .. } if self.is_put => "replaced",
            ActionResult::Changed { .. } if self.is_put => "created",
            ActionResult::Changed { existed: true, .. } => "deleted",
            ActionResult::Changed { .. } | ActionResult::Read(None) => "absent",
            ActionResult::RangeDeleted { keys } => &format!("deleted {} in", counted(*keys, "key")),
            ActionResult::Read(Some(sum)) if self.is_put => {
                return format!("{} is now {}\n", self.keys, escaped(&sum.value));
            }
            ActionResult::Read(Some(count)) if count.key.is_empty() => {
                return format!("counted {} in {}\n", escaped(&count.value), self.keys);
            }
            ActionResult::Read(Some(pair)) => return line(pair),
            ActionResult::Scanned { pairs, next } => {
                let more = next.iter().map(|next| format!("more from {}\n", escaped(next)));
                return pairs.iter().map(line).chain(more).collect();
            }
        };
        let at = revision.map(|revision| format!(" at revision {revision}"));
        format!("{effect} {}{}\n", self.keys, at.unwrap_or_default())
    }
}

/// The transaction that the text describes, or what is wrong with it.
pub(crate) fn parse(text: &[u8]) -> Result<(Steps, Outline), String> {
    let document: Document = serde_json::from_slice(without_bom(text)).map_err(|e| e.to_string())?;
    let (mut then, mut destroyed) = (Vec::new(), Vec::new());
    for step in document.then {
        match step {
            ThenDocument::Destroy { destroy } => destroyed.push(destroy),
            ThenDocument::Action(action) if destroyed.is_empty() => then.push(action),
            // It takes effect last and has no result, so elsewhere it would shift the positions of the results.
            ThenDocument::Action(_) => return Err("destroy must follow all other actions".to_owned()),
        }
    }
    if then
        .iter()
        .chain(&document.otherwise)
        .any(ScopedAction::is_open_deletion)
    {
        return Err(OPEN_DELETION.to_owned());
    }
    let outline = Outline {
        destroyed: destroyed.clone(),
        is_conditional: !document.compares.is_empty(),
        then: then.iter().map(Subject::of).collect(),
        otherwise: document.otherwise.iter().map(Subject::of).collect(),
    };
    let mut compares = Vec::new();
    for (number, mut compare) in document.compares.into_iter().enumerate() {
        let entity = compare.entity.take();
        let compare = compare
            .read()
            .map_err(|e| format!("comparison {}: {e}", number + 1))?;
        compares.push((entity, compare));
    }
    let actions =
        |list: Vec<ScopedAction>| Vec::from_iter(list.into_iter().map(|it| (it.entity, it.action.into())));
    let steps = Steps {
        has_appends: outline
            .then
            .iter()
            .chain(&outline.otherwise)
            .any(|it| it.is_append),
        compares,
        then: actions(then),
        destroyed,
        otherwise: actions(document.otherwise),
    };
    Ok((steps, outline))
}

/// Comparisons and actions, each with the entity that it names.
#[derive(Debug)]
pub(crate) struct Steps {
    has_appends: bool,
    compares: Vec<(Option<String>, Compare)>,
    then: Vec<(Option<String>, Action)>,
    otherwise: Vec<(Option<String>, Action)>,
    destroyed: Vec<String>,
}

impl Steps {
    /// Returns the outcome, each result's revision and the appended keys. `entity` applies to the steps that name none.
    pub(crate) async fn run(
        self,
        client: &Client,
        entity: Option<&str>,
        access: Access,
    ) -> Result<(Transacted, Vec<Option<u64>>, Vec<Bytes>), VerbError> {
        let is_plain = entity.is_none()
            && self.destroyed.is_empty()
            && self.compares.iter().all(|(name, _)| name.is_none())
            && self
                .then
                .iter()
                .chain(&self.otherwise)
                .all(|(name, _)| name.is_none());
        let revisions = vec![None; self.then.len().max(self.otherwise.len())];
        let failed = |error| failed_write("the transaction".to_owned(), error);
        if is_plain && self.has_appends {
            let (transacted, keys) = client
                .transact_with_keys(self.into_plain())
                .await
                .map_err(failed)?;
            return Ok((transacted, revisions, keys));
        }
        if is_plain {
            let transacted = client.transact_with_revisions(self.into_plain()).await;
            let (transacted, revisions) = transacted.map_err(failed)?;
            return Ok((transacted, revisions, Vec::new()));
        }
        let outcome = client
            .transact_entities(self.into_mixed(client, entity, access)?)
            .await?;
        Ok((
            super::entity::transacted(&outcome),
            revisions,
            outcome.appended_keys().to_vec(),
        ))
    }

    fn into_plain(self) -> Transaction {
        let mut built = Transaction::new();
        for (_, compare) in self.compares {
            built = built.when(compare);
        }
        for (_, action) in self.then {
            built = built.then(action);
        }
        for (_, action) in self.otherwise {
            built = built.otherwise(action);
        }
        built
    }

    fn into_mixed(
        self,
        client: &Client,
        default: Option<&str>,
        access: Access,
    ) -> Result<EntityTransaction, VerbError> {
        let mut built = EntityTransaction::new();
        for (name, compare) in self.compares {
            built = match name.as_deref().or(default) {
                Some(name) => built.when_in(&access.entity(client, name)?, compare),
                None => built.when(compare),
            };
        }
        for (name, action) in self.then {
            built = match name.as_deref().or(default) {
                Some(name) => built.then_in(&access.entity(client, name)?, action),
                None => built.then(action),
            };
        }
        for (name, action) in self.otherwise {
            built = match name.as_deref().or(default) {
                Some(name) => built.otherwise_in(&access.entity(client, name)?, action),
                None => built.otherwise(action),
            };
        }
        for name in &self.destroyed {
            built = built.then_destroy(&access.entity(client, name)?);
        }
        Ok(built)
    }
}

impl CompareDocument {
    fn read(self) -> Result<Compare, String> {
        let properties = [
            self.value.map(|value| Property::Value(value.into())),
            self.version.map(Property::Version),
            self.create_revision.map(Property::CreateRevision),
            self.mod_revision.map(Property::ModRevision),
            self.exists.map(Property::Exists),
            self.lease.map(|id| Property::Lease(id.0)),
        ];
        let mut given = properties.into_iter().flatten();
        let key = match (self.key, self.unchanged) {
            (Some(key), None) if self.start.is_none() && self.end.is_none() => key,
            (None, Some(token)) if given.next().is_none() && matches!(self.is, RelationDocument::Equal) => {
                let token = token.parse::<SnapshotToken>().map_err(|e| e.to_string())?;
                let range = KeyRange {
                    start: self.start.map_or(token.range().start, Into::into),
                    end: self.end.map_or(token.range().end, Into::into),
                };
                return Ok(Compare::unchanged(range, &token));
            }
            _ => {
                return Err(
                    "needs either key and a property, or unchanged and optionally start and end".to_owned(),
                );
            }
        };
        let (Some(property), None) = (given.next(), given.next()) else {
            return Err(
                "needs exactly one of value, version, create_revision, mod_revision, exists and lease"
                    .to_owned(),
            );
        };
        let relation = match self.is {
            RelationDocument::Equal => Relation::Equal,
            RelationDocument::NotEqual => Relation::NotEqual,
            RelationDocument::Greater => Relation::Greater,
            RelationDocument::Less => Relation::Less,
        };
        Ok(Compare::new(key, relation, property))
    }
}

impl From<ActionDocument> for Action {
    fn from(action: ActionDocument) -> Self {
        let after = |ttl_ms: NonZeroU64| Expiry::After(Duration::from_millis(ttl_ms.get()));
        match action {
            ActionDocument::Put { put, value, lease } => Self::put_leased(put, value, lease.0),
            ActionDocument::PutWithTtl { put, value, ttl_ms } => {
                Self::put_with_ttl(put, value, after(ttl_ms))
            }
            ActionDocument::Add { add, delta, ttl_ms } => {
                Self::add_with_ttl(add, delta, ttl_ms.map_or(Expiry::Never, after))
            }
            ActionDocument::Append {
                append,
                value,
                ttl_ms,
            } => Self::append_with_ttl(append, value, ttl_ms.map_or(Expiry::Never, after)),
            ActionDocument::Delete { delete } => Self::delete(delete),
            ActionDocument::DeleteRange { delete_range, end } => Self::delete_range(KeyRange {
                start: delete_range.into(),
                end: end.into(),
            }),
            ActionDocument::Get { get } => Self::get(get),
            ActionDocument::Count { count, end } => Self::count(KeyRange {
                start: count.into(),
                end: end.into(),
            }),
            ActionDocument::Scan {
                scan,
                end,
                limit,
                reverse,
            } => {
                let range = KeyRange {
                    start: scan.into(),
                    end: end.into(),
                };
                if reverse {
                    Self::scan_reverse(range, limit)
                } else {
                    Self::scan(range, limit)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_says_what_the_builder_does() {
        let text = br#"{
            "if": [{"key": "a", "exists": true}, {"key": "a", "is": ">", "version": 2}, {"key": "b", "lease": 7}],
            "then": [{"put": "a", "value": "1"}, {"delete": "b"}, {"scan": "p/", "end": "p0", "limit": 10}],
            "else": [{"get": "a"}, {"delete_range": "q/", "end": "q0"}]
        }"#;
        let built = Transaction::new()
            .when(Compare::exists("a"))
            .when(Compare::new("a", Relation::Greater, Property::Version(2)))
            .when(Compare::lease("b", 7))
            .then(Action::put("a", "1"))
            .then(Action::delete("b"))
            .then(Action::scan(KeyRange::of("p/".."p0"), 10))
            .otherwise(Action::get("a"))
            .otherwise(Action::delete_range(KeyRange::of("q/".."q0")));
        assert_eq!(parse(text).unwrap().0.into_plain(), built);
    }

    #[test]
    fn what_makes_no_sense_is_named() {
        for (text, named) in [
            (r#"{"when": []}"#, "when"),
            (r#"{"if": [{"key": "a"}]}"#, "comparison 1"),
            (
                r#"{"if": [{"key": "a", "exists": true, "version": 1}]}"#,
                "comparison 1",
            ),
            (r#"{"if": [{"key": "a", "is": "~", "version": 1}]}"#, "~"),
            (r#"{"then": [{"put": "a"}]}"#, "put with value"),
            (r#"{"if": [{"unchanged": "AAAA"}]}"#, "not a snapshot token"),
            (r#"{"if": [{"unchanged": "AAAA", "is": "!="}]}"#, "either key"),
            (r#"{"then": [{"get": "a", "entty": "users/ann"}]}"#, "an action"),
            (r#"{"then": [{"destroy": "u/a"}, {"get": "a"}]}"#, "must follow"),
            (r#"{"then": [{"destroy": "u/a", "entity": "u/b"}]}"#, "an action"),
            (r#"{"else": [{"destroy": "u/a"}]}"#, "an action"),
            (r#"{"then": [{"delete_range": "a"}]}"#, "and an end"),
            (r#"{"else": [{"delete_range": "a", "end": ""}]}"#, "and an end"),
            (r#"{"then": [{"delete_range": "a", "end": null}]}"#, "an action"),
            (r#"{"then": [{"delete_range": "", "end": "q"}]}"#, "a first key"),
            ("[", "EOF"),
        ] {
            let error = parse(text.as_bytes()).expect_err(text);
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
