//! `godwit kv`: one operation on keys.
//!
//! A value read alone is printed as its bytes and a line feed, so that it can be piped on; wherever a value stands
//! beside something else it is escaped. The deadline covers the whole verb, connecting included.

use std::{
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use client::{
    Client, Expect, Expiry, KeyRange, KeyValue, MutationError, Previous, ReadError, ReadMode, Versions,
};
use serde_json::{Value, json};

use super::entity::{self, Access};
use super::flags::{
    AddArgs, AppendArgs, CasArgs, CasExpect, CompactArgs, DeleteArgs, GetArgs, KeyHistoryArgs, KvArgs,
    KvVerb, LeaseArgs, PutArgs, ReadChoice, ScanArgs, TxnArgs, WatchArgs,
};
use super::import::flags::ImportArgs;
use super::range_flags::RangeArgs;
use super::scan::{Scanner, snapshot_at};
use super::watch::{self, Form};
use super::{bulk, import, lease, pairs, transaction};
use crate::calls::connect::{Caller, Connected};
use crate::cli::{ConnectArgs, Encoding};
use crate::input::{self, STDIN};
use crate::output::{is_terminal_control, notice, to_stderr};
use crate::{Exit, VerbError, text};
use godwit_node::trace;

/// More than any cluster can be configured to accept in one request.
const INPUT_BYTES_MAX: usize = 64 << 20;

/// Makes the operation and prints its answer. [`Exit::NotFound`]: a get found no key, or a compare-and-set not what
/// it expected.
pub async fn kv(connect: &ConnectArgs, args: KvArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let caller = Caller {
        user: args.user,
        origin: args.origin,
        deadline: Duration::from_millis(args.deadline_ms),
        read_mode: read_mode(args.read, args.staleness_ms),
        trace: None,
        wait_for_cluster: args.wait_for_cluster,
    };
    let mut verb = Verb {
        connect,
        caller,
        json: args.json,
        encoding: args.encoding,
        access: if args.passive {
            Access::Passive
        } else {
            Access::Active
        },
        out,
    };
    if args.entity.is_some() {
        entity::check(&args.verb)?;
    } else if args.passive && !matches!(args.verb, KvVerb::Txn(_) | KvVerb::Import(_)) {
        return Err(VerbError::PassiveWithoutEntity);
    }
    match (args.verb, args.entity.as_deref()) {
        (KvVerb::Put(put), None) => verb.traced_put(put).await,
        (KvVerb::Put(put), Some(name)) => verb.put_in(name, put).await,
        (KvVerb::Add(add), None) => verb.add(add).await,
        (KvVerb::Add(add), Some(name)) => verb.add_in(name, add).await,
        (KvVerb::Append(append), entity) => Box::pin(verb.append(entity, append)).await,
        (KvVerb::Get(get), None) => verb.get(get).await,
        (KvVerb::Get(get), Some(name)) => verb.get_in(name, get).await,
        (KvVerb::Count(range), None) => verb.count(range).await,
        (KvVerb::Count(range), Some(name)) => verb.count_in(name, range).await,
        (KvVerb::Export(range), None) => verb.export(range).await,
        (KvVerb::Export(range), Some(name)) => verb.export_in(name, range).await,
        (KvVerb::Delete(delete), None) if delete.prefix || delete.end.is_some() => {
            Box::pin(verb.delete_range(delete)).await
        }
        (KvVerb::Delete(delete), None) => verb.delete(delete).await,
        (KvVerb::Delete(delete), Some(name)) => verb.delete_in(name, delete).await,
        (KvVerb::Cas(cas), None) => verb.compare_and_set(cas).await,
        (KvVerb::Cas(cas), Some(name)) => verb.compare_and_set_in(name, cas).await,
        (KvVerb::Watch(watch), None) => verb.watch(watch).await,
        (KvVerb::Watch(watch), Some(name)) => verb.watch_in(name, watch).await,
        (KvVerb::Changes(_), None) => Err(VerbError::NeedsEntity("`kv changes`")),
        (KvVerb::Changes(changes), Some(name)) => Box::pin(verb.changes_in(name, changes)).await,
        (KvVerb::Scan(scan), None) if scan.print_token => Err(VerbError::NeedsEntity("--print-token")),
        (KvVerb::Scan(scan), entity) => verb.scan(entity, scan).await,
        (KvVerb::Import(import), entity) => verb.import(entity, import).await,
        (KvVerb::Txn(txn), entity) => Box::pin(verb.transact(entity, txn)).await,
        (KvVerb::Locate { key }, _) => verb.locate(&key).await,
        (KvVerb::History(history), _) => verb.history(history).await,
        (KvVerb::Lease(lease), _) => Box::pin(verb.lease(lease)).await,
        (KvVerb::Compact(compact), _) => verb.compact(compact).await,
    }
}

/// A verb under way.
pub(crate) struct Verb<'a> {
    connect: &'a ConnectArgs,
    caller: Caller,
    pub(crate) json: bool,
    pub(crate) encoding: Encoding,
    pub(crate) access: Access,
    pub(crate) out: &'a mut dyn Write,
}

impl Verb<'_> {
    /// A put in a trace of its own, where the program tells spans.
    async fn traced_put(&mut self, put: PutArgs) -> Result<Exit, VerbError> {
        if let Err(reason) = trace::start("godwit-cli", "") {
            tracing::warn!(reason, "the put is not traced");
        }
        let root = trace::begin("kv put");
        self.caller.trace = root.as_ref().map(trace::Root::source);
        let written = self.put(put).await;
        if let Some(root) = root {
            root.end();
            trace::stop().await;
        }
        written
    }

    async fn put(&mut self, put: PutArgs) -> Result<Exit, VerbError> {
        let PutArgs {
            key,
            value,
            value_file,
            previous,
            lease,
            ttl,
        } = put;
        let key = self.encoding.decode(&key)?;
        let value = self.value_of(value, value_file)?;
        let wanted = wanted(previous);
        let client = self.open().await?.client;
        let written = match (lease, ttl) {
            (Some(lease), _) => client.put_leased(key.clone(), value, lease).await,
            (_, Some(ttl)) => client.put_with_ttl(key.clone(), value, ttl).await,
            (None, None) => client.put_with(key.clone(), value, wanted).await,
        };
        let written = written.map_err(|error| unwritten(&key, error))?;
        if self.json {
            return self.print(&pairs::written_document(&key, &written).to_string());
        }
        self.print(&pairs::put_text(&written, wanted))
    }

    pub(crate) fn value_of(
        &self,
        value: Option<String>,
        value_file: Option<PathBuf>,
    ) -> Result<Bytes, VerbError> {
        if value.as_deref() == Some(STDIN) {
            notice("storing \"-\" itself; to read the value from standard input, leave it out");
        }
        Ok(match (value, value_file) {
            (_, Some(path)) => read_value(&path)?.into(),
            (Some(value), None) => self.encoding.decode(&value)?,
            (None, None) => piped_value()?.into(),
        })
    }

    async fn add(&mut self, add: AddArgs) -> Result<Exit, VerbError> {
        let key = self.encoding.decode(&add.key)?;
        let ttl = add.ttl.map_or(Expiry::Never, Expiry::After);
        let client = self.open().await?.client;
        let added = client.add_with_ttl(key.clone(), add.delta, ttl).await;
        let added = added.map_err(|error| unwritten(&key, error))?;
        let document = json!({ "key": text::octets(&key), "value": added.value, "revision": added.revision });
        self.print_either(&document, &added.value.to_string())
    }

    async fn append(&mut self, entity: Option<&str>, append: AppendArgs) -> Result<Exit, VerbError> {
        let prefix = self.encoding.decode(&append.prefix)?;
        let value = self.value_of(append.value, append.value_file)?;
        let ttl = append.ttl.map_or(Expiry::Never, Expiry::After);
        let key = match entity {
            Some(name) => {
                self.with_entity(name, async |_, it| it.append_with_ttl(prefix, value, ttl).await)
                    .await?
            }
            None => {
                let client = self.open().await?.client;
                let key = client.append_with_ttl(prefix.clone(), value, ttl).await;
                key.map_err(|error| unwritten(&prefix, error))?
            }
        };
        self.print_either(&json!({ "key": text::octets(&key) }), &text::escaped(&key))
    }

    async fn get(&mut self, get: GetArgs) -> Result<Exit, VerbError> {
        let key = self.encoding.decode(&get.key)?;
        let client = self.open().await?.client;
        let fetched = match (get.revision, &get.snapshot) {
            (Some(revision), _) => client.get_at(key.clone(), revision).await,
            (None, Some(token)) => {
                snapshot_at(&client, token, &token.range())?
                    .get(key.clone())
                    .await
            }
            (None, None) => client.get(key.clone()).await,
        };
        let fetched = fetched.map_err(|source| unread(text::abridged(&key), source))?;
        self.print_found(&get, &pairs::fetched_document(&key, &fetched), fetched.pair)
    }

    pub(crate) fn print_found(
        &mut self,
        get: &GetArgs,
        document: &Value,
        pair: Option<KeyValue>,
    ) -> Result<Exit, VerbError> {
        if self.json {
            self.print(&document.to_string())?;
        } else if let Some(pair) = &pair {
            match get.raw {
                true => self.out.write_all(&pair.value)?,
                false => self.print_value(&pair.value)?,
            }
        }
        Ok(exit(pair.is_some()))
    }

    async fn delete(&mut self, delete: DeleteArgs) -> Result<Exit, VerbError> {
        let DeleteArgs { key, previous, .. } = delete;
        let key = self.encoding.decode(&key)?;

        let wanted = wanted(previous);
        let client = self.open().await?.client;
        let written = client.delete_with(key.clone(), wanted).await;
        let written = written.map_err(|error| unwritten(&key, error))?;
        if self.json {
            return self.print(&pairs::written_document(&key, &written).to_string());
        }
        self.print(&pairs::delete_text(&written, wanted))
    }

    async fn compare_and_set(&mut self, cas: CasArgs) -> Result<Exit, VerbError> {
        let CasArgs { key, value, expect } = cas;
        let key = self.encoding.decode(&key)?;
        let (value, expect) = (self.encoding.decode(&value)?, expected(expect, self.encoding)?);
        let client = self.open().await?.client;
        let swapped = client.compare_and_set(key.clone(), expect, value).await;
        let swapped = swapped.map_err(|error| unwritten(&key, error))?;
        if self.json {
            self.print(&pairs::swapped_document(&key, &swapped).to_string())?;
        } else {
            self.print(&pairs::swapped_text(&swapped))?;
        }
        Ok(exit(swapped.applied))
    }

    async fn scan(&mut self, entity: Option<&str>, scan: ScanArgs) -> Result<Exit, VerbError> {
        let scanner = Scanner {
            range: range_of(&scan.start, &scan.end, scan.prefix.as_deref(), self.encoding)?,
            args: scan,
            entity: entity.map(str::to_owned),
            access: self.access,
            json: self.json,
            deadline: self.caller.deadline,
        };
        let connected = self.open().await?;
        scanner
            .print(&connected.client, connected.left(), self.out)
            .await?;
        Ok(Exit::Ok)
    }

    async fn count(&mut self, args: RangeArgs) -> Result<Exit, VerbError> {
        let range = range_of(&args.start, &args.end, args.prefix.as_deref(), self.encoding)?;
        let count = bulk::count(&self.open().await?.client, &range, args.snapshot).await?;
        self.print_either(&json!({ "count": count }), &count.to_string())
    }

    async fn export(&mut self, args: RangeArgs) -> Result<Exit, VerbError> {
        let range = range_of(&args.start, &args.end, args.prefix.as_deref(), self.encoding)?;
        let keys = bulk::export(&self.open().await?.client, &range, args.snapshot, self.out).await?;
        notice(format!("exported {}", text::counted(keys, "key")));
        Ok(Exit::Ok)
    }

    async fn import(&mut self, entity: Option<&str>, args: ImportArgs) -> Result<Exit, VerbError> {
        let client = self.open().await?.client.for_bulk();
        let (document, text) = Box::pin(import::import(&client, entity, self.access, &args)).await?;
        self.print_either(&document, &text)
    }

    async fn delete_range(&mut self, args: DeleteArgs) -> Result<Exit, VerbError> {
        let range = self.range_to_delete(args)?;
        let keys = bulk::delete(&self.open().await?.client.for_bulk(), &range).await?;
        self.print_deleted(keys)
    }

    pub(crate) fn range_to_delete(&self, args: DeleteArgs) -> Result<KeyRange, VerbError> {
        let prefix = args.prefix.then_some(args.key.as_str());
        let range = range_of(&args.key, &args.end.unwrap_or_default(), prefix, self.encoding)?;
        if range.start.is_empty() && !args.all {
            return Err(VerbError::DeletesAll);
        }
        Ok(range)
    }

    pub(crate) fn print_deleted(&mut self, keys: Option<u64>) -> Result<Exit, VerbError> {
        let what = keys.map_or_else(
            || "the range; a retry has lost the number of its keys".to_owned(),
            |keys| text::counted(keys, "key"),
        );
        self.print_either(&json!({ "deleted": keys }), &format!("deleted {what}"))
    }

    async fn locate(&mut self, key: &str) -> Result<Exit, VerbError> {
        let key = self.encoding.decode(key)?;
        let found = self.open().await?.client.locate(&key);
        let document = json!({
            "shard_id": found.shard_id,
            "start": text::octets(&found.range.start),
            "end": text::octets(&found.range.end),
            "home_address": found.home,
        });
        let facts = text::facts([
            ("shard", found.shard_id.to_string()),
            ("range", text::range(&found.range.start, &found.range.end)),
            (
                "home",
                text::escaped(found.home.as_deref().unwrap_or("none yet").as_bytes()),
            ),
        ]);
        self.print_either(&document, &facts)
    }

    async fn history(&mut self, history: KeyHistoryArgs) -> Result<Exit, VerbError> {
        let KeyHistoryArgs { key, limit, before } = history;
        let key = self.encoding.decode(&key)?;

        let client = self.open().await?.client;
        let found = versions(&client, &key, limit, before).await;
        let found = found.map_err(|source| unread(text::abridged(&key), source))?;
        if self.json {
            self.print(&pairs::versions_document(&key, &found).to_string())?;
        } else if !found.versions.is_empty() {
            // Scripts take each line of standard output for a version.
            to_stderr("revision\tversion\tvalue");
            self.out.write_all(pairs::versions_text(&found).as_bytes())?;
        }
        Ok(exit(!found.versions.is_empty()))
    }

    async fn transact(&mut self, entity: Option<&str>, txn: TxnArgs) -> Result<Exit, VerbError> {
        let document = read_value(&txn.file)?;
        let (transaction, outline) = transaction::parse(&document).map_err(|reason| VerbError::Document {
            path: txn.file.clone(),
            reason,
        })?;
        let client = self.open().await?.client;
        let transacted = transaction.run(&client, entity, self.access).await;
        client.flush().await;
        let (transacted, revisions, keys) = transacted?;
        if self.json {
            let mut document = pairs::transacted_document(&transacted, &revisions);
            if !keys.is_empty() {
                document["appended_keys"] = keys.iter().map(|key| text::octets(key)).collect();
            }
            self.print(&document.to_string())?;
        } else {
            self.out
                .write_all(outline.describe(&transacted, &revisions, &keys).as_bytes())?;
        }
        Ok(exit(transacted.succeeded))
    }

    async fn lease(&mut self, lease: LeaseArgs) -> Result<Exit, VerbError> {
        let connected = self.open().await?;
        let (exit, answer) =
            lease::answer(self.connect, &connected, lease.verb, self.encoding, self.json).await?;
        self.print(&answer)?;
        Ok(exit)
    }

    async fn watch(&mut self, watch: WatchArgs) -> Result<Exit, VerbError> {
        let client = self.open().await?.client;
        let form = Form {
            json: self.json,
            previous: watch.previous,
            progress: watch.progress,
        };
        watch::print(&client, watch, self.encoding, &form, self.out).await
    }

    async fn compact(&mut self, compact: CompactArgs) -> Result<Exit, VerbError> {
        let CompactArgs { key, revision } = compact;
        let key = self.encoding.decode(&key)?;

        let client = self.open().await?.client;
        let written = client.compact(key.clone(), revision).await;
        let written = written.map_err(|error| unwritten(&key, error))?;
        notice(format!(
            "warning: the history before revision {revision} is erased for every key of this shard; reads and \
             watches of it now fail"
        ));
        if self.json {
            return self.print(&pairs::compacted_document(revision, written.revision).to_string());
        }
        self.print(&format!(
            "compacted up to revision {revision}; the shard is at revision {}",
            written.revision
        ))
    }

    pub(crate) async fn open(&self) -> Result<Connected, VerbError> {
        Connected::open(self.connect, &self.caller).await
    }

    fn print(&mut self, line: &str) -> Result<Exit, VerbError> {
        writeln!(self.out, "{line}")?;
        Ok(Exit::Ok)
    }

    pub(crate) fn print_either(&mut self, document: &Value, text: &str) -> Result<Exit, VerbError> {
        match self.json {
            true => self.print(&document.to_string()),
            false => self.print(text),
        }
    }

    /// Prints a value and a line feed. A terminal is never sent control characters.
    fn print_value(&mut self, value: &[u8]) -> io::Result<()> {
        let is_text =
            str::from_utf8(value).is_ok_and(|text| !text.replace("\r\n", "").contains(is_terminal_control));
        if !is_text {
            if io::stdout().is_terminal() {
                notice("the value is binary and is shown with escapes; --raw prints its exact bytes");
                return writeln!(self.out, "{}", text::escaped(value));
            }
            notice("a line feed follows this binary value; --raw prints its exact bytes");
        }
        self.out.write_all(value)?;
        writeln!(self.out)
    }
}

fn read_mode(choice: ReadChoice, staleness_ms: u32) -> Option<ReadMode> {
    Some(match choice {
        ReadChoice::Rule => return None,
        ReadChoice::Index => ReadMode::Index,
        ReadChoice::Lease => ReadMode::Lease,
        ReadChoice::Follower => ReadMode::Follower,
        ReadChoice::Stale => ReadMode::Stale(Duration::from_millis(staleness_ms.into())),
    })
}

/// Up to `limit` versions, newest first. A host's reply holds only a page of them.
async fn versions(
    client: &Client,
    key: &Bytes,
    limit: u32,
    before: Option<u64>,
) -> Result<Versions, ReadError> {
    let mut found = client.history(key.clone(), limit, before).await?;
    while found.more
        && let Some(last) = found.versions.last()
        && let left @ 1.. = limit.saturating_sub(u32::try_from(found.versions.len()).unwrap_or(limit))
    {
        let page = client.history(key.clone(), left, Some(last.mod_revision)).await?;
        found.versions.extend(page.versions);
        (found.more, found.oldest) = (page.more, page.oldest);
    }
    Ok(found)
}

pub(crate) fn exit(found: bool) -> Exit {
    if found { Exit::Ok } else { Exit::NotFound }
}

fn wanted(previous: bool) -> Previous {
    match previous {
        true => Previous::Value,
        false => Previous::Existence,
    }
}

/// The parser lets exactly one of the three through.
fn expected(expect: CasExpect, encoding: Encoding) -> Result<Expect, VerbError> {
    Ok(match expect {
        CasExpect {
            if_value: Some(value),
            ..
        } => Expect::Value(encoding.decode(&value)?),
        CasExpect {
            if_revision: Some(revision),
            ..
        } => Expect::Revision(revision),
        CasExpect { .. } => Expect::Absent,
    })
}

pub(crate) fn range_of(
    start: &str,
    end: &str,
    prefix: Option<&str>,
    encoding: Encoding,
) -> Result<KeyRange, VerbError> {
    Ok(match prefix {
        Some(prefix) => KeyRange::prefix(encoding.decode(prefix)?),
        None => KeyRange {
            start: encoding.decode(start)?,
            end: encoding.decode(end)?,
        },
    })
}

/// Empty input is refused: `kv put KEY $UNSET` in a script must not erase the value.
fn piped_value() -> Result<Vec<u8>, VerbError> {
    if io::stdin().is_terminal() {
        return Err(VerbError::NoValue);
    }
    let value = read_value(Path::new(STDIN))?;
    if value.is_empty() {
        Err(VerbError::NoValue)
    } else {
        Ok(value)
    }
}

fn read_value(path: &Path) -> Result<Vec<u8>, VerbError> {
    let too_large = || {
        let default = storage::shard::Limits::default().value_bytes_max;
        io::Error::other(format!(
            "it has more than {INPUT_BYTES_MAX} bytes; \
             the limit for a value is {default} by default (limits.value_bytes_max)"
        ))
    };
    let read = input::read_at_most(path, INPUT_BYTES_MAX).and_then(|value| value.ok_or_else(too_large));
    read.map_err(|source| VerbError::ValueFile {
        path: path.to_owned(),
        source,
    })
}

pub(crate) fn unread(what: String, source: ReadError) -> VerbError {
    VerbError::Read { what, source }
}

pub(crate) fn unwritten(key: &[u8], source: MutationError) -> VerbError {
    failed_write(text::abridged(key), source)
}

pub(crate) fn failed_write(key: String, source: MutationError) -> VerbError {
    match source.is_outcome_unknown() {
        true => VerbError::UnknownOutcome { key, source },
        false => VerbError::Write { key, source },
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    /// Runs a command line to its end.
    async fn run(line: &[&str]) -> (Result<Exit, VerbError>, String) {
        let cli = Cli::try_parse_from([&["godwit", "kv"], line].concat()).unwrap();
        let Command::Kv(args) = cli.command else {
            panic!("{line:?}")
        };
        let mut out = Vec::new();
        let outcome = kv(&cli.connect, args, &mut out).await;
        (outcome, String::from_utf8(out).unwrap())
    }

    #[test]
    fn what_cas_expects_is_passed_on() {
        let expect = |if_value: Option<&str>, if_revision: Option<u64>| {
            expected(
                CasExpect {
                    if_absent: if_value.is_none() && if_revision.is_none(),
                    if_value: if_value.map(str::to_owned),
                    if_revision,
                },
                Encoding::default(),
            )
            .unwrap()
        };
        assert_eq!(expect(None, None), Expect::Absent);
        assert_eq!(
            expect(Some(""), None),
            Expect::Value("".into()),
            "an empty value is a value"
        );
        assert_eq!(expect(None, Some(0)), Expect::Revision(0));
    }

    #[test]
    fn a_prefix_is_a_range() {
        let range = |start, end, prefix| range_of(start, end, prefix, Encoding::default()).unwrap();
        assert_eq!(range("a", "c", None), KeyRange::of("a".."c"));
        assert_eq!(range("", "", None), KeyRange::all());
        assert_eq!(range("", "", Some("a/")), KeyRange::of("a/".."a0"));
    }

    #[test]
    fn a_lost_write_says_to_look_first() {
        let lost = MutationError::UnknownOutcome {
            attempts: 2,
            cause: "a:1: connection reset".into(),
        };
        let text = unwritten(b"k\n", lost).to_string();
        assert!(
            text.contains(r#"whether "k\n" was written"#) && text.contains("Read it before"),
            "{text}"
        );
        let refused = MutationError::TooLarge {
            message: "5000 bytes of key, at most 4096".into(),
        };
        let text = unwritten(b"k", refused).to_string();
        assert_eq!(
            text,
            r#"cannot write "k": too large: 5000 bytes of key, at most 4096"#
        );
    }

    #[tokio::test]
    async fn an_unreadable_value_is_named_before_any_host_is_asked() {
        let line = [
            "put",
            "k",
            "--value-file",
            "no/such/file",
            "--connect",
            "127.0.0.1:1",
        ];
        let (outcome, out) = run(&line).await;
        let text = outcome.unwrap_err().to_string();
        assert!(
            text.starts_with("cannot read the value from no/such/file: "),
            "{text}"
        );
        assert_eq!(out, "");
    }

    #[tokio::test]
    async fn hosts_that_do_not_answer_are_named_within_the_deadline() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        for json in [&[][..], &["--json"]] {
            let line = [&["get", "k", "--deadline-ms", "50", "--connect", &address], json].concat();
            let (outcome, out) = run(&line).await;
            let text = outcome.unwrap_err().to_string();
            assert!(text.starts_with(&format!("no answer from {address}: ")), "{text}");
            assert_eq!(out, "", "nothing is printed of no answer");
        }
    }
}
