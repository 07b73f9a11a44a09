//! Scan: pages and counts, of the present or of a snapshot.

use std::time::Duration;

use bytes::Bytes;
use client::grpc::PageBudget;
use client::proto as wire;
use client::{KeyRange, ReadError, Scan, Snapshot, SnapshotToken};
use godwit_budget::{Reservation, Stage};
use prost::Message;
use tokio::time::timeout;

use crate::backend::Call;
use crate::error::CallError;
use crate::proto::{KeyValue, ScanRequest, ScanResponse};
use crate::range;

const LIMIT_DEFAULT: usize = 1_000;
const READ_AHEAD_BYTES: usize = 2 << 20;
/// For a first page that spans shards. Like that page, it has no reservation until it has arrived.
const FIRST_READ_AHEAD_BYTES: usize = 256 << 10;
/// Lets a request that runs out of time report its own cause.
const GRACE: Duration = Duration::from_millis(50);

pub(crate) async fn scan(call: Call, request: ScanRequest) -> Result<ScanResponse, CallError> {
    let call = call.reading(request.read, request.unconfirmed && !request.return_snapshot)?;
    let range = range::select_within(KeyRange::all(), &request.prefix, &request.start, &request.end)?;
    call.charge_token(&request.snapshot).await?;
    let (snapshot, token) = if !request.snapshot.is_empty() {
        (
            Some(call.snapshot_at(&request.snapshot, range.clone())?),
            request.snapshot.clone(),
        )
    } else if request.return_snapshot {
        let snapshot = call.client().snapshot(range.clone()).await?;
        let token = snapshot.token().to_bytes();
        (Some(snapshot), token)
    } else {
        (None, Bytes::new())
    };
    let begin = |limit| {
        let scan = match &snapshot {
            Some(snapshot) => snapshot
                .scan(range.clone(), limit)
                .with_deadline(call.time_left()),
            None => call.client().scan(range.clone(), limit),
        };
        if request.reverse { scan.reverse() } else { scan }
    };
    let mut response = match request.count_only {
        true => count(&call, begin(usize::MAX)).await?,
        false => fill(&call, &request, begin).await?,
    };
    response.snapshot = token;
    Ok(response)
}

async fn count(call: &Call, scan: Scan) -> Result<ScanResponse, CallError> {
    let (scan, _room) = call.read_ahead(scan);
    let count = timeout(call.time_left(), scan.count()).await;
    let count = count.map_err(|_| late("not all shards were counted"))??;
    Ok(ScanResponse {
        count,
        ..ScanResponse::default()
    })
}

/// Joins pages until the response is full, half of the time is used, or memory is short. Only the first waits for memory.
async fn fill(
    call: &Call,
    request: &ScanRequest,
    begin: impl Fn(usize) -> Scan,
) -> Result<ScanResponse, CallError> {
    let limit = match request.limit {
        0 => LIMIT_DEFAULT,
        limit => limit as usize,
    };
    let (mut response, mut budget, reserve) = (
        ScanResponse::default(),
        PageBudget::default(),
        call.time_left() / 2,
    );
    let first = || async {
        let mut scan = begin(limit).with_read_ahead(FIRST_READ_AHEAD_BYTES);
        Ok((request.next_page(call, &mut scan).await?, scan))
    };
    let ((mut page, mut scan), room) = call.read(first, |(page, _)| page_bytes(page)).await?;
    let (mut rooms, mut ahead) = (vec![room], None);
    loop {
        let is_full = budget.truncate(&mut page);
        response.pairs.extend(page.pairs.into_iter().map(KeyValue::from));
        response.next = page.next;
        if is_full || response.pairs.len() == limit || response.next.is_empty() || call.time_left() < reserve
        {
            return Ok(response);
        }
        if ahead.is_none() {
            (scan, ahead) = call.read_ahead(scan);
        }
        scan = scan.with_deadline(call.time_left());
        page = request.next_page(call, &mut scan).await?;
        match call.account.try_reserve(Stage::Response, page_bytes(&page)) {
            Ok(room) => rooms.push(room),
            Err(_) => return Ok(response),
        }
    }
}

impl Call {
    pub(crate) fn snapshot_at(&self, token: &[u8], range: KeyRange) -> Result<Snapshot, ReadError> {
        Ok(self
            .client()
            .snapshot_at(&SnapshotToken::from_bytes(token)?, range)?)
    }

    /// Lets the scan read ahead if the budget has room for that.
    fn read_ahead(&self, scan: Scan) -> (Scan, Option<Reservation>) {
        let room = self.account.try_reserve(Stage::Response, READ_AHEAD_BYTES).ok();
        (
            scan.with_read_ahead(room.as_ref().map_or(0, Reservation::bytes)),
            room,
        )
    }
}

fn late(cause: &str) -> ReadError {
    ReadError::Deadline {
        attempts: 1,
        cause: cause.to_owned(),
    }
}

fn page_bytes(page: &wire::ScanResult) -> usize {
    page.pairs
        .iter()
        .map(|pair| pair.encoded_len() + size_of::<KeyValue>())
        .sum()
}

impl ScanRequest {
    /// Over shards a page takes several requests, each of which has the whole deadline.
    async fn next_page(&self, call: &Call, scan: &mut Scan) -> Result<wire::ScanResult, ReadError> {
        let page = timeout(call.time_left() + GRACE, scan.next_page()).await;
        let mut page = page.map_err(|_| late("not all shards of the page were read"))??;
        self.project(&mut page);
        Ok(page)
    }

    /// Applies `keys_only`. Keys are copied, since a slice would keep the values' frame in memory.
    pub(crate) fn project(&self, page: &mut wire::ScanResult) {
        if self.keys_only {
            for pair in &mut page.pairs {
                (pair.key, pair.value) = (Bytes::copy_from_slice(&pair.key), Bytes::new());
            }
        }
    }
}
