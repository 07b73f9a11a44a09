//! What the SDK builds from a request's lists and tokens, estimated and charged before it begins.

use client::MutationError;
use godwit_http::meter::WorkRefused;
use prost::Message;

use crate::backend::Call;
use crate::error::CallError;
use crate::proto::Compare;
use crate::proto::compare::Target;

/// The copies of a comparison, operation or write in an attempt's log, its footprint and the parts of its
/// commit.
const ITEM_BYTES: usize = 2 << 10;
/// Those copies share its value, but not all of them its key.
const KEY_COPIES: usize = 4;
/// The default limit of a key.
const KEY_BYTES: usize = 4 << 10;
/// Finding an entity, which all of a transaction's entities do at once.
const ENTITY_BYTES: usize = 4 << 10;
/// A few bytes of a proof, ticket or snapshot token become a range in several maps.
const TOKEN_GROWTH: usize = 64;
/// The SDK limits the number of those ranges.
const TOKENS_BYTES_MAX: usize = 32 << 20;
/// Less work takes a few milliseconds, and needs no turn.
const TURN_BYTES_MIN: usize = 1 << 20;

/// An estimate of memory, which also measures CPU time.
#[derive(Default)]
#[must_use]
pub(crate) struct Work {
    list_bytes: usize,
    token_bytes: usize,
}

impl Work {
    pub(crate) fn items(mut self, items: &[impl Message]) -> Self {
        let bytes = |len: usize| ITEM_BYTES + KEY_COPIES * len.min(KEY_BYTES);
        self.list_bytes += items.iter().map(|item| bytes(item.encoded_len())).sum::<usize>();
        self
    }

    /// Of the entities that items name. Those in a row that name the same one count once.
    pub(crate) fn entities<'a>(mut self, names: impl Iterator<Item = &'a String>) -> Self {
        let mut last = "";
        let others = names.filter(|name| std::mem::replace(&mut last, name.as_str()) != name.as_str());
        self.list_bytes += others.take(client::entity::ENTITIES_MAX).count() * ENTITY_BYTES;
        self
    }

    pub(crate) fn tokens(mut self, tokens: &[impl AsRef<[u8]>]) -> Self {
        self.token_bytes += tokens.iter().map(|token| token.as_ref().len()).sum::<usize>();
        self
    }

    /// The snapshot tokens of comparisons.
    pub(crate) fn snapshots<'a>(self, compares: impl Iterator<Item = &'a Compare>) -> Self {
        compares.fold(self, |work, compare| match &compare.target {
            Some(Target::Unchanged(keys)) => work.tokens(&[&keys.snapshot]),
            _ => work,
        })
    }

    fn bytes(&self) -> usize {
        self.list_bytes + (self.token_bytes * TOKEN_GROWTH).min(TOKENS_BYTES_MAX)
    }
}

impl Call {
    /// Reserves the work's memory for the rest of the call. Much work also waits for its tenant's turn.
    pub(crate) async fn charge(&self, work: Work) -> Result<(), CallError> {
        let bytes = work.bytes();
        self.work.reserve(bytes).map_err(|refusal| match refusal {
            WorkRefused::Memory(exhausted) => CallError::from(exhausted),
            WorkRefused::TooLarge { .. } => CallError::Write(MutationError::TooLarge {
                message: refusal.to_string(),
            }),
        })?;
        if bytes >= TURN_BYTES_MIN {
            Box::pin(self.account.pay(bytes as u64)).await;
        }
        Ok(())
    }

    /// For a read in the snapshot that a token names, if there is one.
    pub(crate) async fn charge_token(&self, token: &[u8]) -> Result<(), CallError> {
        match token {
            [] => Ok(()),
            token => self.charge(Work::default().tokens(&[token])).await,
        }
    }
}
