//! Ends a watch stream when its user loses read access, by a change of grants or to a new collection. The SDK then
//! resumes the watches that are still permitted.

use std::sync::{Arc, Mutex};
use std::task::Poll;

use bytes::Bytes;
use client::proto::{CollectionRoute, Error, StartWatch};
use futures_util::stream::{self, BoxStream, StreamExt};
use placement::auth::KeySet;
use tonic::Status;

use super::authorize::Guard;
use crate::host::Host;
use crate::security::Actor;
use crate::sync;

type Frames = BoxStream<'static, Result<Bytes, Status>>;

pub(super) struct WatchRights {
    host: Host,
    actor: Actor,
    /// All that was readable whenever a watch of this stream started.
    relied_on: Mutex<KeySet>,
    /// Those that the running watches were checked against.
    collections: Mutex<Vec<CollectionRoute>>,
}

impl WatchRights {
    pub(super) fn new(host: Host, actor: Actor) -> Arc<Self> {
        Arc::new(Self {
            collections: Mutex::new(host.map().collections.clone()),
            host,
            actor,
            relied_on: Mutex::default(),
        })
    }

    #[expect(clippy::result_large_err, reason = "the error is the message that is sent")]
    pub(super) fn admit(&self, watch: &StartWatch) -> Result<(), Error> {
        let local = self.host.native_shard(placement::ShardId(watch.shard_id));
        if let Some(local) = local.filter(|local| local.store.generation() == watch.r#gen)
            && let Some(slip) =
                super::claims::misread(&self.host.map().collections, &local, &watch.start, &watch.end)
        {
            return Err(super::reply::problem(client::proto::Code::Invalid, slip));
        }
        let mut relied_on = sync::lock(&self.relied_on);
        let guard = Guard::new(&self.host, &self.actor);
        guard.admit_watch(&watch.start, &watch.end)?;
        relied_on.add(&guard.readable());
        Ok(())
    }

    /// Looks for a change of rights before each frame leaves.
    pub(super) fn guard(self: Arc<Self>, mut frames: Frames) -> Frames {
        let (mut grants, mut collections) = (self.host.security().changes(), self.host.collection_changes());
        let mut lost = stream::once(async move {
            while self.relied_on_is_readable() && !self.is_exposing_new_collection() {
                tokio::select! {
                    biased;
                    Ok(()) = grants.changed() => {}
                    Ok(()) = collections.changed() => {}
                    else => break,
                }
            }
            Err(Status::permission_denied(
                "permission denied: the user has lost read access",
            ))
        })
        .boxed();
        stream::poll_fn(move |context| match lost.poll_next_unpin(context) {
            Poll::Pending => frames.poll_next_unpin(context),
            ended => ended,
        })
        .boxed()
    }

    /// A grant for some of a prefix may cover the stored keys of all entities there.
    fn is_exposing_new_collection(&self) -> bool {
        let map = self.host.map();
        let known = std::mem::replace(&mut *sync::lock(&self.collections), map.collections.clone());
        let relied_on = sync::lock(&self.relied_on);
        map.collections
            .iter()
            .filter(|route| known.iter().all(|old| old.name != route.name))
            .any(|route| covers_part_of(&relied_on, &route.name))
    }

    fn relied_on_is_readable(&self) -> bool {
        let relied_on = sync::lock(&self.relied_on);
        Guard::new(&self.host, &self.actor)
            .readable()
            .includes(&relied_on)
    }
}

fn covers_part_of(keys: &KeySet, collection: &str) -> bool {
    let client::KeyRange { start, end } = client::KeyRange::prefix(format!("{collection}/"));
    let spans_prefix = |gap: &placement::KeyRange| {
        gap.contains(&start) && gap.end.as_deref().is_none_or(|last| last >= &end[..])
    };
    !keys.covers(&start, Some(&end[..])) && !keys.gaps().iter().any(spans_prefix)
}
