//! Entities: key spaces that move to the region that uses them. See `docs/internals/entities.md`.
//!
//! ```no_run
//! # async fn visit(client: godwit_client::Client) -> Result<(), godwit_client::entity::EntityError> {
//! let user = client.entity("users", "4f1c")?;
//! user.put("cart", "2 books").await?;
//! user.add("visits", 1).await?;
//! # Ok(())
//! # }
//! ```

#[doc(hidden)]
pub mod detached;
pub mod layout;

mod carry;
mod changes;
mod collection;
mod conditional;
mod create;
mod error;
mod excerpt;
mod feed;
mod feed_token;
mod gap;
mod handle;
mod moves;
mod outline;
mod own_shard;
mod passive;
mod read;
mod reconcile;
mod reorder;
mod restore;
mod resume_token;
mod slot_cache;
mod snapshot;
mod staged;
mod stay;
mod table;
mod token;
mod tombstone;
mod trail;
mod transaction;
mod tx;
mod watch;
mod write;

pub(crate) use carry::carry_request_ids;
pub use changes::{Batch, EntityChanges};
pub use collection::{Collection, Listing, Location};
pub use conditional::ENTITIES_MAX;
pub use create::NewEntity;
pub use error::EntityError;
pub use feed::{CollectionFrom, CollectionWatch};
pub use gap::Gap;
pub use handle::Entity;
pub use moves::Moved;
pub(crate) use passive::Passive;
pub use read::{Page, Pair};
pub use reconcile::{Checked, Mismatch, Repair};
pub use restore::RestoredEntity;
pub use resume_token::ResumeToken;
pub(crate) use slot_cache::SlotCache;
pub(crate) use staged::{CopyPermits, StagedCopy};
pub use table::{CollectionPage, CollectionScan};
pub use token::Token;
pub use transaction::{EntityTransaction, Outcome};
pub use tx::TxEntity;
pub(crate) use tx::Visited;
pub use watch::{Change, EntityUpdate, EntityWatch};
