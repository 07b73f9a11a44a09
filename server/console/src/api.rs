//! The JSON documents that the page reads. They are private to the page, and not a stable interface.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use client::proto::{ShardStatus, TrustReply};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde_json::{Value, json};

use crate::heat::STEPS_S;
use crate::state::State;

/// Rows of the heat map. More shards share rows.
const BANDS_MAX: usize = 64;
const BUSIEST_MAX: usize = 8;
const ALARMS_MAX: usize = 50;
const KEY_BYTES_MAX: usize = 128;

pub(crate) fn overview(state: &State, now: Duration) -> Value {
    let view = &state.view;
    let trust = view.trust.clone().unwrap_or_default();
    let hosts = view.hosts.iter().map(|host| {
        let sample = state.hosts.get(&host.host_id);
        let mut host = message("HostStatus", host);
        host["reachable"] = sample.is_some().into();
        host["counted"] = sample.is_some_and(|sample| sample.counts.is_some()).into();
        host["used_bytes"] = sample.map(|sample| sample.usage.used_bytes).into();
        host
    });
    let alarms: Vec<_> = state.hosts.values().flat_map(|host| &host.usage.alarms).collect();
    let flows = state.rates_by(|flow| Some((&flow.zone, flow.host))).into_iter();
    let flows = flows.map(|((zone, host), rate)| json!({"zone": zone, "host": host, "rate": rounded(rate)}));
    let (degraded, without_quorum) = unhealthy_shards(state);
    json!({
        "stale": state.staleness(now).map(|reason| reason.to_string()),
        "age_s": state.confirmed_at.map(|at| now.saturating_sub(at).as_secs()),
        "status": message("StatusReply", &view.status.clone().unwrap_or_default()),
        "hosts": Value::from_iter(hosts),
        "shards": {"total": state.shards().count(), "degraded": degraded, "without_quorum": without_quorum},
        "alarm_count": alarms.len(),
        "alarms": Value::from_iter(alarms.iter().take(ALARMS_MAX).map(|alarm| message("Alarm", *alarm))),
        "flows": Value::from_iter(flows),
        "busiest": busiest(state),
        "migrations": migrations(state, &trust),
        "records": Value::from_iter(trust.records.iter().map(|record| message("TrackRecord", record))),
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
            "start": key_text(&shards[first].start),
            "end": key_text(&shards[end - 1].end),
            "homes": homes,
            "rates": Value::from_iter(rates.into_iter().map(|rate| rate.map(rounded))),
        })
    });
    Some(json!({"step_s": step_s, "bands": Value::from_iter(bands)}))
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

/// The id of the shard that holds a key, which is given in hexadecimal.
pub(crate) fn locate(state: &State, hex: &str) -> Option<Value> {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let key: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?;
    let shard = state.view.shards.iter().rfind(|shard| shard.start <= key)?;
    Some(shard.shard_id.into())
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

/// How many shards have an unreachable voter, and how many have no reachable majority.
fn unhealthy_shards(state: &State) -> (usize, usize) {
    let (mut degraded, mut without_quorum) = (0, 0);
    for shard in state.shards() {
        let voters = || shard.replicas.iter().filter(|replica| replica.role == "voter");
        let lost = voters()
            .filter(|voter| !state.hosts.contains_key(&voter.host_id))
            .count();
        degraded += usize::from(lost > 0);
        without_quorum += usize::from(2 * lost >= voters().count());
    }
    (degraded, without_quorum)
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
        row["trial"] = trial.map(|trial| message("MoveTrial", trial)).into();
        row
    });
    rows.collect()
}

fn shard_json(state: &State, shard: &ShardStatus) -> Value {
    let mut document = message("ShardStatus", shard);
    let keyspace = state
        .view
        .keyspaces
        .iter()
        .find(|it| it.shard.as_ref() == Some(shard));
    document["keyspace"] = keyspace.map(|it| it.name.as_str()).into();
    document["start"] = key_text(&shard.start).into();
    document["end"] = key_text(&shard.end).into();
    document
}

fn rounded(rate: f32) -> f64 {
    (f64::from(rate) * 100.0).round() / 100.0
}

/// Letters, digits and visible ASCII as they are, and all other bytes as `\xNN`.
fn key_text(key: &[u8]) -> String {
    let escaped = |byte: u8| format!("\\x{byte:02x}");
    let mut text = String::new();
    for chunk in key[..key.len().min(KEY_BYTES_MAX)].utf8_chunks() {
        for symbol in chunk.valid().chars() {
            match symbol.is_alphanumeric() || symbol.is_ascii_graphic() && symbol != '\\' {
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
    use client::proto::{AccessCount, PlacementViewReply};

    use super::*;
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
        assert_eq!(locate(&state, "3030343278"), Some(42.into()));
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
    fn invisible_bytes_of_keys_are_escaped() {
        assert_eq!(
            key_text(&["é/<\\\n\u{202e}".as_bytes(), b"\xff"].concat()),
            r"é/<\x5c\x0a\xe2\x80\xae\xff"
        );
    }
}
