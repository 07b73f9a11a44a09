//! What the text of a search stands for: an entity, a keyspace or a plain key.

use serde_json::{Value, json};

use crate::api::key_text;
use crate::collections::entity_named;
use crate::state::State;

/// Takes the text in hexadecimal. A plain key comes with what else it may have meant.
pub(crate) fn locate(state: &State, hex: &str) -> Option<Value> {
    let text = hex::decode(hex).ok()?;
    if entity_named(state, &text).is_some() {
        return Some(json!({"kind": "entity"}));
    }
    let keyspace = state.view.keyspaces.iter().find(|it| it.name.as_bytes() == text);
    if let Some(shard) = keyspace.and_then(|it| it.shard.as_ref()) {
        return Some(json!({"kind": "keyspace", "shard_id": shard.shard_id}));
    }
    let shard = state.view.shards.iter().rfind(|shard| shard.start <= text)?;
    Some(json!({"kind": "key", "shard_id": shard.shard_id, "hint": hint(state, &text)}))
}

/// The search that differs only by outer spaces, the case of a name, or a missing id.
fn hint(state: &State, text: &[u8]) -> Option<String> {
    let mut parts = text.trim_ascii().splitn(2, |byte| *byte == b'/');
    let (head, id) = (parts.next()?, parts.next());
    let is_named = |name: &&String| name.as_bytes().eq_ignore_ascii_case(head);
    let Some(collection) = state.collections.iter().map(|it| &it.name).find(is_named) else {
        let mut keyspaces = state.view.keyspaces.iter().map(|it| &it.name);
        return keyspaces.find(is_named).filter(|_| id.is_none()).cloned();
    };
    let id = id.filter(|id| !id.is_empty()).unwrap_or(b"ID");
    let meant = [collection.as_bytes(), b"/", id].concat();
    entity_named(state, &meant).map(|_| key_text(&meant))
}

#[cfg(test)]
mod tests {
    use client::proto::{CollectionRoute, KeyspaceShard, ShardStatus};

    use super::*;

    #[test]
    fn near_misses_get_a_hint() {
        let shard = |shard_id| ShardStatus {
            shard_id,
            ..ShardStatus::default()
        };
        let mut state = State::default();
        state.view.shards.push(shard(1));
        state.view.keyspaces.push(KeyspaceShard {
            name: "kube".into(),
            shard: Some(shard(2)),
        });
        state.collections.push(CollectionRoute {
            name: "users".into(),
            slots: Vec::new(),
            own_shards: Vec::new(),
        });
        let find = |text: &str| locate(&state, &hex::encode(text)).unwrap();
        assert_eq!(find("users/ann"), json!({"kind": "entity"}));
        assert_eq!(find("kube"), json!({"kind": "keyspace", "shard_id": 2}));
        for (text, hint) in [
            (" users/ann", Some("users/ann")),
            ("Users/Ann", Some("users/Ann")),
            ("users", Some("users/ID")),
            ("Kube ", Some("kube")),
            ("kube/a", None),
            ("users/where/ann", None),
            ("bob/", None),
        ] {
            assert_eq!(
                find(text),
                json!({"kind": "key", "shard_id": 1, "hint": hint}),
                "{text}"
            );
        }
    }
}
