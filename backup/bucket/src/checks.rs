//! What a writer checks of the points that it builds on, without a key: their records against the listing, and their
//! objects against the records. A record of release 0.5 says nothing of its object, so that passes unread.

use std::io;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::net::unix::pipe;
use tokio::task::spawn_blocking;

use crate::point::record_name;
use crate::record::Link;
use crate::repository::{POINTS_AT_ONCE, Pending, measure};
use crate::store::Object;
use crate::{Catalog, Draft, Kind, Point, Record, Repository, RepositoryError, Stored};

/// The rate at which objects are read back.
const BYTES_A_SECOND: f64 = (8 << 20) as f64;

impl Repository {
    /// The link to the previous point, once that is known to be the draft's base. `tail` lists that point.
    pub(crate) async fn link(
        &self,
        mut tail: Catalog,
        draft: &Draft<'_>,
    ) -> Result<Option<Link>, RepositoryError> {
        if !draft.point.kind.follows_previous() {
            return Ok(None);
        }
        let number = draft.point.number.saturating_sub(1);
        let record = self.record(number).await?;
        if draft.backup.manifest.base != Some(record.manifest.as_base()) {
            return Err(self.damaged(&record_name(number), "another writer has replaced it"));
        }
        tail.settle(number, &record.data);
        let previous = tail.point(number)?;
        self.check_length(&tail, previous, record.stored)?;
        Ok(Some(link_to(&tail, previous)))
    }

    /// Checks the records of a point's chain against each other and the listing, and passes them to `each` in order.
    /// Returns the objects that can be [read back](Self::read_back).
    pub fn check_chain<'a>(
        &'a self,
        catalog: &'a Catalog,
        number: u64,
        each: &'a mut dyn FnMut(&Point, Record),
    ) -> Pending<'a, Vec<(Point, Stored)>> {
        Box::pin(async move {
            let chain = catalog.chain(number)?;
            let points = chain.iter().copied().filter(|point| point.kind != Kind::Base);
            let read = |point| async move { self.record_of(point).await.map(|record| (point, record)) };
            let mut records = stream::iter(points).map(read).buffered(POINTS_AT_ONCE);
            let (mut objects, mut previous) = (Vec::new(), None);
            while let Some((point, record)) = records.try_next().await? {
                if let Some((before, manifest)) = previous.replace((point, record.manifest.as_base()))
                    && (record.manifest.base != Some(manifest)
                        || record
                            .previous
                            .as_ref()
                            .is_some_and(|link| *link != link_to(catalog, before)))
                {
                    let reason = format!("it is not what point {} was built on", point.number);
                    return Err(self.damaged(&before.data_name(), reason));
                }
                for (object, stored) in [(chain[0], record.base), (point, record.stored)] {
                    self.check_length(catalog, object, stored)?;
                    objects.extend(stored.map(|stored| (object.clone(), stored)));
                }
                each(point, record);
            }
            Ok(objects)
        })
    }

    /// Downloads an object at a low rate, and compares it with its record.
    pub fn read_back<'a>(&'a self, point: &'a Point, stored: Stored) -> Pending<'a, ()> {
        Box::pin(async move {
            let (name, bytes) = (point.data_name(), stored.bytes);
            let (downloaded, sink) = io::pipe()?;
            let measuring = spawn_blocking(move || {
                measure(downloaded, |chunk| {
                    std::thread::sleep(Self::read_back_time(chunk.len() as u64));
                    Ok(())
                })
            });
            let (object, sink) = (Object { name, bytes }, pipe::Sender::from_owned_fd(sink.into())?);
            self.store.download(&object, sink, &drop).await?;
            match measuring.await.map_err(io::Error::other)?? == stored {
                true => Ok(()),
                false => Err(self.damaged(&object.name, "its checksum is not the one in its record")),
            }
        })
    }

    /// How long [`Self::read_back`] takes at least.
    #[must_use]
    pub fn read_back_time(bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / BYTES_A_SECOND)
    }

    async fn record_of(&self, point: &Point) -> Result<Record, RepositoryError> {
        let record = self.record(point.number).await?;
        match record.data == point.data_name() {
            true => Ok(record),
            false => Err(self.damaged(&point.data_name(), "it does not match its record")),
        }
    }

    fn check_length(
        &self,
        catalog: &Catalog,
        point: &Point,
        stored: Option<Stored>,
    ) -> Result<(), RepositoryError> {
        match (catalog.bytes(point), stored) {
            (listed, Some(Stored { bytes, .. })) if listed != bytes => Err(self.damaged(
                &point.data_name(),
                format!("it has {listed} bytes instead of {bytes}"),
            )),
            _ => Ok(()),
        }
    }
}

fn link_to(catalog: &Catalog, point: &Point) -> Link {
    Link {
        id: point.id.clone(),
        bytes: catalog.bytes(point),
    }
}
