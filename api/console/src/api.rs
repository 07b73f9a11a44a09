//! The JSON documents that the page reads. They are private to the page, and not a stable interface.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use client::Alarms;
use client::proto::{Alarm, ExplainReply, HostStatus, RecentEvent, RulesReply, ShardStatus, TrustReply};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde_json::{Value, json};
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

use crate::heat::STEPS_S;
use crate::state::State;
use crate::{collections, wording};

/// Rows of the heat map. More shards share rows.
const BANDS_MAX: usize = 64;
const BUSIEST_MAX: usize = 8;
const TENANTS_MAX: usize = 16;
/// Of each kind of alarm, of rules, and of keyspaces.
const ROWS_MAX: usize = 50;
const KEY_BYTES_MAX: usize = 128;

pub(crate) fn overview(state: &State, now: Duration) -> Value {
    let view = &state.view;
    let trust = view.trust.clone().unwrap_or_default();
    let hosts = view.hosts.iter().map(|status| host(state, status));
    let alarms = Alarms::merge(state.hosts.values().map(|host| &host.usage));
    let flows = state.rates_by(|flow| Some((&flow.zone, flow.host))).into_iter();
    let flows = flows.map(|((zone, host), rate)| json!({"zone": zone, "host": host, "rate": rounded(rate)}));
    let (mut status, mut records) = (view.status.clone().unwrap_or_default(), trust.records.clone());
    if let Some(balancer) = &mut status.balancer {
        in_words([&mut balancer.policy, &mut balancer.forecaster]);
        balancer.reason = wording::with_names_in_words(&balancer.reason);
    }
    in_words(records.iter_mut().flat_map(|it| [&mut it.policy, &mut it.model]));
    json!({
        "stale": state.staleness(now).map(|reason| reason.to_string()),
        "age_s": state.confirmed_at.map(|at| now.saturating_sub(at).as_secs()),
        "status": message("StatusReply", &status),
        "hosts": Value::from_iter(hosts),
        "shard_count": state.shards().count(),
        "alarms": Value::from_iter(alarms.by_kind().map(|alarms| alarms_of_kind(state, alarms))),
        "alarms_omitted": alarms.omitted,
        "events": Value::from_iter(view.events.iter().filter_map(event)),
        "rules": view.rules.as_ref().map(rules),
        "keyspace_count": view.keyspaces.len(),
        "keyspaces": keyspaces(state),
        "tenants": tenants(state),
        "collections": collections::rows(state, now),
        "silent_hosts": collections::silent_hosts(state, now),
        "entity_moves": collections::latest_moves(state),
        "followed": followed(state),
        "flows": Value::from_iter(flows),
        "busiest": busiest(state),
        "migrations": migrations(state, &trust),
        "records": Value::from_iter(records.iter().map(|record| message("TrackRecord", record))),
        "models": message("ModelsReply", &view.models.clone().unwrap_or_default()),
    })
}

/// The heat map of the shards at these positions in key order; of all shards if there are none.
pub(crate) fn heat(state: &State, resolution: usize, positions: Range<usize>) -> Option<Value> {
    let (step_s, shards) = (STEPS_S.get(resolution)?, &state.view.shards);
    let shown = positions.start..positions.end.min(shards.len());
    let shown = if shown.is_empty() { 0..shards.len() } else { shown };
    let width = shown.len().div_ceil(BANDS_MAX).max(1);
    let bands = shown.clone().step_by(width).map(|first| {
        let end = shown.end.min(first + width);
        let rates = state
            .heat
            .rates(resolution, state.sampled_at.as_secs(), first..end);
        let mut homes: BTreeMap<u64, u64> = BTreeMap::new();
        for shard in &shards[first..end] {
            *homes.entry(shard.home).or_default() += 1;
        }
        json!({
            "first": first,
            "count": end - first,
            "shard_id": shards[first].shard_id,
            "name": collections::shard_name(state, &shards[first]),
            "start": key_text(&shards[first].start),
            "end": key_text(&shards[end - 1].end),
            "homes": homes,
            "rates": Value::from_iter(rates.into_iter().map(|rate| rate.map(rounded))),
        })
    });
    let now_s = state.sampled_at.as_secs();
    Some(json!({
        "step_s": step_s,
        "requests": state.history.points(resolution, now_s),
        "waits": state.account.waits(resolution, now_s),
        "traffic": state.account.traffic(resolution, now_s),
        "bands": Value::from_iter(bands),
    }))
}

pub(crate) fn shard(state: &State, id: u64) -> Option<Value> {
    let shard = state.shards().find(|shard| shard.shard_id == id)?;
    let origins = state.rates_by(|flow| (flow.shard == id).then_some(&flow.zone));
    let mut document = shard_json(state, shard);
    document["origins"] = origins
        .into_iter()
        .map(|(zone, rate)| json!({"zone": zone, "rate": rounded(rate)}))
        .collect();
    Some(document)
}

/// A message of `godwit.v1` with all of its fields, under their names in the protocol.
pub(crate) fn message(name: &str, message: &impl Message) -> Value {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
        DescriptorPool::decode(client::proto::FILE_DESCRIPTOR_SET).expect("the descriptors are valid")
    });
    let descriptor = POOL.get_message_by_name(&format!("godwit.v1.{name}"));
    let mut dynamic = DynamicMessage::new(descriptor.expect("the protocol has this message"));
    dynamic
        .transcode_from(message)
        .expect("the message is of the named type");
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(false)
        .skip_default_fields(false);
    let json = dynamic.serialize_with_options(serde_json::value::Serializer, &options);
    json.expect("every message has a JSON form")
}

pub(crate) fn plan(mut plan: ExplainReply) -> Value {
    let reasons = plan.moves.iter_mut().map(|planned| &mut planned.reason);
    let blocked = plan.blocked.iter_mut().map(|blocked| &mut blocked.constraint);
    let places = plan.homes.iter_mut().chain(&mut plan.replicas);
    for text in reasons
        .chain(blocked)
        .chain(places.map(|place| &mut place.constraint))
    {
        *text = wording::with_names_in_words(&wording::plain(text));
    }
    in_words([&mut plan.model]);
    message("ExplainReply", &plan)
}

fn in_words<'a>(names: impl IntoIterator<Item = &'a mut String>) {
    for name in names {
        *name = wording::forecaster(name);
    }
}

fn host(state: &State, status: &HostStatus) -> Value {
    let sample = state.hosts.get(&status.host_id);
    let mut host = message("HostStatus", status);
    host["reachable"] = sample.is_some().into();
    host["counted"] = sample.is_some_and(|sample| sample.counts.is_some()).into();
    host["cores"] = state.cores.get(&status.host_id).copied().map(rounded).into();
    if let Some(usage) = sample.map(|sample| &sample.usage) {
        host["used_bytes"] = usage.used_bytes.into();
        host["free_bytes"] = usage.free_bytes.into();
        host["quota_bytes"] = usage.quota_bytes.into();
        host["memory_bytes"] = usage.memory_bytes.into();
        host["memory_bytes_max"] = usage.memory_bytes_max.into();
    }
    host
}

fn alarms_of_kind(state: &State, alarms: &[Alarm]) -> Value {
    let rows = alarms.iter().take(ROWS_MAX).map(|alarm| {
        let keys = alarm.shard.as_ref().map(|shard| {
            let (start, end) = (shard.start.clone(), shard.end.clone());
            let name = collections::shard_name(state, &ShardStatus { start, end, ..ShardStatus::default() });
            json!({"start": key_text(&shard.start), "end": key_text(&shard.end), "keyspace": shard.keyspace, "name": name})
        });
        json!({
            "host_id": alarm.host_id,
            "shard_id": alarm.shard_id,
            "keys": keys,
            "since_ms": alarm.since_ms,
            "detail": alarm.detail,
        })
    });
    json!({
        "kind": alarms[0].kind,
        "critical": alarms[0].critical,
        "advice": alarms[0].advice,
        "total": alarms.len(),
        "shards": alarms.iter().filter(|alarm| alarm.shard_id != 0).count(),
        "rows": Value::from_iter(rows),
    })
}

fn event(recent: &RecentEvent) -> Option<Value> {
    let event = recent.event.as_ref()?;
    let mut row = message("HistoryEvent", event);
    row["host_id"] = recent.host_id.into();
    row["detail"] = wording::event_detail(event).into();
    Some(row)
}

fn rules(rules: &RulesReply) -> Value {
    let prefixes = rules.prefixes.iter().take(ROWS_MAX).map(|rule| {
        json!({"prefix": key_text(&rule.prefix), "regions": rule.regions, "home_region": rule.home_region})
    });
    let together = rules.kept_together.iter().take(ROWS_MAX);
    let mut document = message("RulesReply", rules);
    document["prefix_count"] = (rules.prefixes.len()
        + rules.kept_together.len()
        + rules.prefix_reads.len()
        + rules.prefix_goals.len())
    .into();
    let goals = rules.prefix_goals.iter().take(ROWS_MAX);
    document["prefix_goals"] = goals
        .map(|it| json!({"prefix": key_text(&it.prefix), "survive": it.survive().as_str_name()}))
        .collect();
    let reads = rules.prefix_reads.iter().take(ROWS_MAX);
    document["prefix_reads"] = reads
        .map(|it| json!({"prefix": key_text(&it.prefix), "rule": it.rule().as_str_name()}))
        .collect();
    document["prefixes"] = prefixes.collect();
    document["kept_together"] = together.map(|prefix| key_text(prefix)).collect();
    document
}

/// Those that no home reports come first, then the fullest.
fn keyspaces(state: &State) -> Value {
    let sizes = state.hosts.values().flat_map(|host| &host.usage.keyspaces);
    let sizes = BTreeMap::from_iter(sizes.map(|size| (size.shard_id, size)));
    let rates = state.rates_by(|flow| Some(flow.shard));
    let mut rows = Vec::from_iter(state.view.keyspaces.iter().filter_map(|keyspace| {
        let shard = keyspace.shard.as_ref()?;
        Some((&keyspace.name, shard, sizes.get(&shard.shard_id).copied()))
    }));
    rows.sort_by_key(|(_, _, size)| {
        size.map(|size| Reverse((u128::from(size.used_bytes) << 64) / u128::from(size.quota_bytes.max(1))))
    });
    Value::from_iter(rows.into_iter().take(ROWS_MAX).map(|(name, shard, size)| {
        json!({
            "name": name,
            "shard_id": shard.shard_id,
            "home": shard.home,
            "size": size.map(|size| message("KeyspaceUsage", size)),
            "rate": rates.get(&shard.shard_id).copied().map_or(0.0, rounded),
        })
    }))
}

fn tenants(state: &State) -> Value {
    let all = client::tenants::summed(state.hosts.values().map(|host| &host.usage));
    let largest = client::tenants::largest(&all, TENANTS_MAX);
    Value::from_iter(largest.iter().map(|tenant| message("TenantUsage", tenant)))
}

fn busiest(state: &State) -> Value {
    let rates = state.rates_by(|flow| Some(flow.shard));
    let rate = |shard: &ShardStatus| rates.get(&shard.shard_id).copied().unwrap_or(0.0);
    let mut shards: Vec<_> = state.shards().map(|shard| (rate(shard), shard)).collect();
    shards.sort_by(|a, b| b.0.total_cmp(&a.0));
    let rows = shards.into_iter().take(BUSIEST_MAX).map(|(rate, shard)| {
        let mut row = shard_json(state, shard);
        row["rate"] = rounded(rate).into();
        row
    });
    rows.collect()
}

fn migrations(state: &State, trust: &TrustReply) -> Value {
    let rows = state.view.migrations.iter().map(|migration| {
        let id = migration.status.as_ref().map(|status| status.migration_id);
        let trial = trust
            .trials
            .iter()
            .chain(&trust.verdicts)
            .find(|trial| Some(trial.migration_id) == id);
        let mut row = message("MigrationProgress", migration);
        row["why"] = migration.status.as_ref().map(wording::migration_cause).into();
        row["earlier_home"] = id.and_then(|id| state.earlier_homes.get(&id)).copied().into();
        row["trial"] = trial.map(|trial| message("MoveTrial", trial)).into();
        row
    });
    rows.collect()
}

fn followed(state: &State) -> Value {
    Value::from_iter(state.view.followed.iter().map(|status| {
        let shard = state.shards().find(|shard| shard.shard_id == status.shard_id);
        json!({
            "shard_id": status.shard_id,
            "shard": shard.map(|shard| shard_json(state, shard)),
            "from_host": status.from_host,
            "to_host": status.to_host,
            "at_ms": status.ended_ms,
            "why": wording::migration_cause(status),
        })
    }))
}

fn shard_json(state: &State, shard: &ShardStatus) -> Value {
    let mut document = message("ShardStatus", shard);
    let keyspace = state
        .view
        .keyspaces
        .iter()
        .find(|it| it.shard.as_ref() == Some(shard));
    document["keyspace"] = keyspace.map(|it| it.name.as_str()).into();
    document["name"] = collections::shard_name(state, shard).into();
    document["start"] = key_text(&shard.start).into();
    document["end"] = key_text(&shard.end).into();
    document
}

fn rounded(rate: f32) -> f64 {
    (f64::from(rate) * 100.0).round() / 100.0
}

/// Whether a character shows. Rust's debug form escapes those that do not, and also combining marks.
fn is_visible(symbol: char) -> bool {
    match symbol.is_ascii() {
        true => symbol.is_ascii_graphic() && symbol != '\\',
        false => {
            symbol.escape_debug().len() == 1 || symbol.general_category_group() == GeneralCategoryGroup::Mark
        }
    }
}

/// Visible characters as they are, and all other bytes as `\xNN`.
pub(crate) fn key_text(key: &[u8]) -> String {
    let escaped = |byte: u8| format!("\\x{byte:02x}");
    let mut text = String::new();
    for chunk in key[..key.len().min(KEY_BYTES_MAX)].utf8_chunks() {
        for symbol in chunk.valid().chars() {
            match is_visible(symbol) {
                true => text.push(symbol),
                false => text.extend(symbol.to_string().bytes().map(escaped)),
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escaped));
    }
    if key.len() > KEY_BYTES_MAX {
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use client::proto::{AccessCount, KeyspaceShard, KeyspaceUsage, PlacementViewReply};

    use super::*;
    use crate::search::locate;
    use crate::state::HostSample;

    /// One host, whose counter for shard `n` is `n` times each of `counters` in turn, five seconds apart.
    fn observed(shards: u64, counters: &[u64]) -> State {
        let shard = |shard_id| ShardStatus {
            shard_id,
            start: format!("{shard_id:04}").into(),
            ..Default::default()
        };
        let view = PlacementViewReply {
            confirmed: true,
            shards: (1..=shards).map(shard).collect(),
            ..Default::default()
        };
        let mut state = State::default();
        state.update_view(Duration::ZERO, Ok(view));
        for (poll, counter) in (0..).zip(counters) {
            let count = |shard_id| AccessCount {
                shard_id,
                zone: "a".into(),
                accesses: shard_id * counter,
            };
            let sample = HostSample {
                usage: Default::default(),
                load: None,
                counts: Some((1..=shards).map(count).collect()),
            };
            state.update_hosts(Duration::from_secs(5 * poll), [(1, sample)].into());
        }
        state
    }

    #[test]
    fn documents_stay_small_with_4096_shards() {
        let state = observed(4_096, &[0, 5]);
        let (overview, all) = (overview(&state, Duration::ZERO), heat(&state, 0, 0..0).unwrap());
        assert_eq!(overview["busiest"][0]["shard_id"], 4_096);
        assert_eq!(all["bands"][0]["rates"][59], f64::from((1..=64).sum::<u32>()));
        assert!(overview.to_string().len() + all.to_string().len() < 40_000);
        let zoomed = heat(&state, 0, 4_032..usize::MAX).unwrap();
        assert_eq!(zoomed["bands"][63]["rates"][59], 4_096.0);
        assert_eq!(locate(&state, "3030343278").unwrap()["shard_id"], 42);
        assert_eq!((locate(&state, "3"), heat(&state, 3, 0..0)), (None, None));
    }

    #[test]
    fn neither_old_counts_nor_a_restart_make_a_peak() {
        let map = heat(&observed(1, &[1_000, 1_010, 5]), 0, 0..0).unwrap();
        let rates = map["bands"][0]["rates"].as_array().unwrap();
        assert_eq!(rates[57..], [Value::Null, 2.0.into(), 1.0.into()]);
    }

    #[test]
    fn old_data_is_stale() {
        let is_stale = |age_s| overview(&observed(1, &[]), Duration::from_secs(age_s))["stale"].is_string();
        assert_eq!((is_stale(5), is_stale(11)), (false, true));
    }

    #[test]
    fn the_fullest_keyspace_comes_first_below_one_percent_too() {
        let mut state = observed(1, &[0]);
        for (shard_id, used_bytes) in [(2, 22), (3, 15 << 20), (4, 3 << 20)] {
            let shard = Some(ShardStatus {
                shard_id,
                ..Default::default()
            });
            state.view.keyspaces.push(KeyspaceShard {
                name: shard_id.to_string(),
                shard,
            });
            let usage = &mut state.hosts.get_mut(&1).unwrap().usage;
            usage.keyspaces.push(KeyspaceUsage {
                shard_id,
                used_bytes,
                quota_bytes: 2 << 30,
            });
        }
        let rows = keyspaces(&state);
        assert_eq!([0, 1, 2].map(|row| &rows[row]["name"]), ["3", "4", "2"]);
    }

    #[test]
    fn invisible_bytes_of_keys_are_escaped() {
        assert_eq!(key_text("हिन्दी/ผู้ใช้".as_bytes()), "हिन्दी/ผู้ใช้");
        assert_eq!(
            key_text(&["é/<\\\n\u{202e}".as_bytes(), b"\xff"].concat()),
            r"é/<\x5c\x0a\xe2\x80\xae\xff"
        );
    }
}
