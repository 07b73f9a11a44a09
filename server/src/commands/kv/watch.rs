//! `godwit kv watch`: changes as they are made, a line each.
//!
//! A line for people is `put` or `delete`, the revision, the key and the value, with tabs between; one JSON document a line
//! with `--json`. A reader that goes away, as `head` does, ends the verb without an error.
//!
//! It ends only where it can be resumed exactly: after a whole revision, or with `--consistent` at a token.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use client::{Client, Event, KeyRange, WatchFrom, WatchItem, WatchOptions, WatchPosition, WatchUpdate};
use serde_json::{Value, json};

use super::flags::WatchArgs;
use super::pairs;
use crate::cli::Encoding;
use crate::output::notice;
use crate::text::{self, escaped};
use crate::{Exit, VerbError};

const INTERRUPTION_POLL: Duration = Duration::from_secs(1);

/// What is printed.
pub(crate) struct Form {
    pub(crate) json: bool,
    pub(crate) previous: bool,
    pub(crate) progress: bool,
}

/// Prints until there were as many changes as asked for.
pub(crate) async fn print(
    client: &Client,
    watch: WatchArgs,
    encoding: Encoding,
    form: &Form,
    out: &mut dyn Write,
) -> Result<Exit, VerbError> {
    let range = range_of(&watch, encoding)?;
    let failed = |source| VerbError::Watch {
        what: text::range(&range.start, &range.end),
        source,
    };
    let options = WatchOptions {
        from: match (
            &watch.snapshot,
            watch.resume.as_deref().and_then(WatchPosition::from_bytes),
        ) {
            (Some(token), _) => client.after_snapshot(token).map_err(failed)?,
            (_, Some(position)) => WatchFrom::Position(position),
            (None, None) => watch.after.map_or(WatchFrom::Now, WatchFrom::After),
        },
        previous: watch.previous,
    };
    let mut left = usize::try_from(watch.count.unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
    let (has_points, is_resumed) = (watch.consistent, watch.resume.is_some());
    // Each shard counts its own revisions, so `--after` cannot resume a watch of several, even once they have merged.
    let print_token = |position: WatchPosition| {
        if !has_points && (is_resumed || position.is_divided() || client.parts_of(&range).len() > 1) {
            notice(format!(
                "continue with --resume {}",
                BASE64_STANDARD.encode(position.to_bytes())
            ));
        }
    };
    let watch = match has_points {
        true => client.watch_consistent(range.clone(), options).await,
        false => client.watch(range.clone(), options).await,
    };
    let mut watch = watch.map_err(failed)?;
    let (mut interrupted_at, mut is_reported) = (None, false);
    let (mut is_done, mut end) = (false, None);
    while !is_done {
        let next = tokio::time::timeout(INTERRUPTION_POLL, watch.next_item()).await;
        if let Some(cause) = watch.interruption() {
            // Every split and move interrupts it for a moment.
            let since = interrupted_at.get_or_insert_with(Instant::now);
            if since.elapsed() >= INTERRUPTION_POLL && !std::mem::replace(&mut is_reported, true) {
                notice(format!("the watch is interrupted, retrying: {cause}"));
            }
        } else {
            (interrupted_at, is_reported) = (None, false);
        }
        let Ok(item) = next else { continue };
        let text = match item
            .inspect_err(|_| print_token(watch.position()))
            .map_err(failed)?
        {
            WatchItem::Update(update) => {
                let shown = if has_points {
                    update.events.len()
                } else {
                    whole_revisions(&update.events, left)
                };
                left = left.saturating_sub(shown);
                is_done = left == 0 && !has_points;
                end = is_done.then(|| watch.position().before(&update.events[shown..]));
                form.text(&update, shown)
            }
            WatchItem::Consistent(token) => {
                is_done = left == 0;
                match form.json {
                    true => format!(
                        "{}\n",
                        json!({"event": "consistent", "snapshot": token.to_string()})
                    ),
                    false => format!("consistent\t{token}\n"),
                }
            }
        };
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(Exit::Ok),
            written => written?,
        }
    }
    if let Some(position) = end {
        print_token(position);
    }
    Ok(Exit::Ok)
}

/// How many events make up the first `wanted` and the rest of their revision.
fn whole_revisions(events: &[Event], wanted: usize) -> usize {
    let last = events.get(wanted.saturating_sub(1));
    events.partition_point(|event| last.is_none_or(|last| event.pair.mod_revision <= last.pair.mod_revision))
}

pub(crate) fn range_of(watch: &WatchArgs, encoding: Encoding) -> Result<KeyRange, VerbError> {
    let key = encoding.decode(&watch.key)?;
    Ok(match &watch.end {
        Some(end) => KeyRange {
            start: key,
            end: encoding.decode(end)?,
        },
        None if watch.prefix || key.is_empty() => KeyRange::prefix(key),
        None => KeyRange::of(key.clone()..=key),
    })
}

impl Form {
    /// The first `shown` events of an update, or its note of progress.
    fn text(&self, update: &WatchUpdate, shown: usize) -> String {
        if update.events.is_empty() {
            return match (self.progress, self.json) {
                (false, _) => String::new(),
                (true, false) => format!("progress\t{}\tshard {}\n", update.revision, update.shard_id),
                (true, true) => format!("{}\n", progress_document(update)),
            };
        }
        let events = update.events.iter().take(shown);
        let line = |event: &Event| match self.json {
            true => format!("{}\n", event_document(update.shard_id, event)),
            false => self.line(event),
        };
        events.map(line).collect()
    }

    fn line(&self, event: &Event) -> String {
        let what = if event.is_deletion() { "delete" } else { "put" };
        let pair = &event.pair;
        let mut fields = vec![what.to_owned(), pair.mod_revision.to_string(), escaped(&pair.key)];
        if !event.is_deletion() {
            fields.push(escaped(&pair.value));
        }
        if self.previous {
            let before = event.previous.as_ref();
            fields.push(before.map_or("was absent".to_owned(), |before| {
                format!("was {}", escaped(&before.value))
            }));
        }
        format!("{}\n", fields.join("\t"))
    }
}

/// `previous` is null where it was not asked for, or the key did not exist.
fn event_document(shard_id: u64, event: &Event) -> Value {
    json!({
        "event": if event.is_deletion() { "delete" } else { "put" },
        "shard": shard_id,
        "pair": pairs::pair_document(&event.pair),
        "previous": event.previous.as_ref().map(pairs::pair_document),
    })
}

fn progress_document(update: &WatchUpdate) -> Value {
    json!({ "event": "progress", "shard": update.shard_id, "revision": update.revision })
}

#[cfg(test)]
mod tests {
    use client::KeyValue;

    use super::*;

    fn pair(value: &'static str, revision: u64, version: u64) -> KeyValue {
        KeyValue {
            key: "a\tb".into(),
            value: value.into(),
            create_revision: 1,
            mod_revision: revision,
            version,
            lease: 0,
            expires_at_ms: 0,
        }
    }

    fn update() -> WatchUpdate {
        let put = Event {
            pair: pair("one", 4, 1),
            previous: None,
            previous_omitted: false,
        };
        let delete = Event {
            pair: pair("", 5, 0),
            previous: Some(pair("one", 4, 1)),
            previous_omitted: false,
        };
        WatchUpdate {
            part: "a".into(),
            shard_id: 3,
            events: vec![put, delete],
            revision: 5,
        }
    }

    fn form(json: bool, previous: bool, progress: bool) -> Form {
        Form {
            json,
            previous,
            progress,
        }
    }

    #[test]
    fn a_change_is_a_line() {
        let plain = form(false, false, false).text(&update(), 2);
        assert_eq!(plain, "put\t4\ta\\tb\tone\ndelete\t5\ta\\tb\n");
        let previous = form(false, true, false).text(&update(), 2);
        assert_eq!(
            previous,
            "put\t4\ta\\tb\tone\twas absent\ndelete\t5\ta\\tb\twas one\n"
        );
        assert_eq!(form(false, false, false).text(&update(), 1).lines().count(), 1);
        let json = form(true, true, false).text(&update(), 2);
        let lines: Vec<Value> = json
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(
            (&lines[0]["event"], &lines[1]["event"]),
            (&json!("put"), &json!("delete"))
        );
        assert_eq!(lines[1]["previous"]["mod_revision"], json!(4), "{}", lines[1]);
    }

    #[test]
    fn progress_is_told_to_those_who_ask() {
        let progress = WatchUpdate {
            events: Vec::new(),
            ..update()
        };
        assert_eq!(form(false, false, false).text(&progress, 0), "");
        assert_eq!(
            form(false, false, true).text(&progress, 0),
            "progress\t5\tshard 3\n"
        );
        let json = form(true, false, true).text(&progress, 0);
        assert_eq!(json, "{\"event\":\"progress\",\"revision\":5,\"shard\":3}\n");
    }
}
