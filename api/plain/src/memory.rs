//! Reserves memory for responses before they are handed to HTTP, which cannot drop them.

use godwit_budget::{Exhausted, Reservation, Stage};
use prost::Message;
use tokio::time::timeout;

use crate::backend::Call;
use crate::error::CallError;

/// What a read reserves for each value of unknown size, and in all. It holds that while it waits for its shard, so more
/// would let a few slow reads stop their tenant's others.
const READ_VALUE_BYTES: usize = 16 << 10;
const READ_BYTES_MAX: usize = 256 << 10;

impl Call {
    /// Runs a read, and repeats it if its result had to be dropped for lack of room.
    pub(crate) async fn read<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        read: impl Fn() -> F,
        bytes_of: impl Fn(&T) -> usize,
    ) -> Result<(T, Reservation), CallError> {
        self.account.fetch(Stage::Response, read, bytes_of).await
    }

    /// Runs a read of up to `count` values once they have room. A result that outgrows all room is read again.
    pub(crate) async fn read_values<T: Message, F: Future<Output = Result<T, CallError>>>(
        &self,
        count: usize,
        read: impl Fn() -> F,
    ) -> Result<T, CallError> {
        let mut bytes = read_bytes(count);
        loop {
            let mut room = self.account.reserve(Stage::Response, bytes).await?;
            let result = read().await?;
            let more = result.encoded_len().saturating_sub(bytes);
            if more == 0 || room.try_grow(more).is_ok() {
                return Ok(result);
            }
            bytes += more;
        }
    }

    /// Room for the results of a write, which cannot be repeated, if it returns any values.
    pub(crate) async fn reserve_values(&self, count: usize) -> Result<Option<Reservation>, Exhausted> {
        if count == 0 {
            return Ok(None);
        }
        let bytes = expected_bytes(count);
        let reserved = timeout(
            self.time_left() / 2,
            self.account.wait_for(Stage::Response, bytes),
        )
        .await;
        reserved.map(Some).or(Err(Exhausted))
    }
}

/// What a read reserves for values of unknown size.
pub(crate) fn read_bytes(count: usize) -> usize {
    count.saturating_mul(READ_VALUE_BYTES).min(READ_BYTES_MAX)
}

/// What a write reserves for values of unknown size.
fn expected_bytes(count: usize) -> usize {
    /// The default limit of a value.
    const VALUE_BYTES: usize = 1 << 20;
    /// Most values are far smaller. If none is, the tenant still stays below an overdraft.
    const OVERBOOKING: usize = 4;
    count
        .saturating_mul(VALUE_BYTES)
        .min(client::grpc::MESSAGE_BYTES_MAX)
        / OVERBOOKING
}

/// The most values in a page that was asked for with this limit.
pub(crate) fn page_values(limit: u32) -> usize {
    if limit == 0 { usize::MAX } else { limit as usize }
}
