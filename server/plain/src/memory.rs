//! Reserves memory for responses before they are handed to HTTP, which cannot drop them.

use godwit_http::budget::{Exhausted, Reservation, Stage};
use tokio::time::timeout;

use crate::backend::Call;
use crate::error::CallError;

impl Call {
    /// Runs a read, and repeats it if its result had to be dropped for lack of room.
    pub(crate) async fn read<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        read: impl Fn() -> F,
        bytes_of: impl Fn(&T) -> usize,
    ) -> Result<(T, Reservation), CallError> {
        self.account.fetch(Stage::Response, read, bytes_of).await
    }

    /// Room for the results of a write, which cannot be repeated, if it returns any values.
    pub(crate) async fn reserve_values(&self, count: usize) -> Result<Option<Reservation>, Exhausted> {
        /// The default limit of a value.
        const VALUE_BYTES: usize = 1 << 20;
        /// Most values are far smaller. If none is, the tenant still stays below an overdraft.
        const OVERBOOKING: usize = 4;
        if count == 0 {
            return Ok(None);
        }
        let bytes = count
            .saturating_mul(VALUE_BYTES)
            .min(client::grpc::MESSAGE_BYTES_MAX)
            / OVERBOOKING;
        let reserved = timeout(
            self.time_left() / 2,
            self.account.wait_for(Stage::Response, bytes),
        )
        .await;
        reserved.map(Some).or(Err(Exhausted))
    }
}
