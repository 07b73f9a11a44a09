//! Reading the log of a replica whose host does not run.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use placement::ReplicaId;
use storage::log::GroupLog;

use crate::convert::{self, Mark};
use crate::succession::last_of;
use crate::types::Position;

const READ_BYTES_MAX: usize = 4 << 20;

/// A stopped replica's log. Which of its last entries were committed is not known.
#[derive(Debug, Clone)]
pub struct StoredLog(pub GroupLog);

/// The membership at the end of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredMembers {
    /// The voters.
    pub voters: BTreeSet<ReplicaId>,
    /// The voters and learners.
    pub all: BTreeSet<ReplicaId>,
}

impl StoredLog {
    /// Orders the logs of one group as an election does: the greatest of any majority has all committed entries.
    pub fn rank(&self) -> impl Ord + use<> {
        last_of(&self.0).ok().flatten()
    }

    /// Passes all entries after the checkpoint with this mark to `apply`.
    ///
    /// # Errors
    /// If the log is damaged or does not reach back to the checkpoint, or `apply` fails.
    pub fn replay<E: From<io::Error>>(
        &self,
        mark: Option<Bytes>,
        mut apply: impl FnMut(Position, Option<&Bytes>) -> Result<(), E>,
    ) -> Result<StoredMembers, E> {
        let mark = mark.map(Mark::decode).transpose().map_err(io::Error::from)?;
        let mut mark = mark.unwrap_or_default();
        let mut index = mark.applied.map_or(0, |id| id.index() + 1);
        let end = last_of(&self.0)?.map_or(0, |id| id.index() + 1);
        while index < end {
            let records = self
                .0
                .read(index..end, READ_BYTES_MAX)
                .map_err(io::Error::other)?;
            if records.first().is_none_or(|first| first.index != index) {
                return Err(io::Error::other(format!("the log lacks entry {index}")).into());
            }
            for record in records {
                let entry = convert::decode_record(record.payload).map_err(io::Error::from)?;
                let term = entry.log_id.committed_leader_id().term;
                apply(
                    Position { term, index },
                    entry.payload.command.as_ref().map(|command| &command.0),
                )?;
                mark.follow(entry);
                index += 1;
            }
        }
        let members = mark.membership.membership();
        Ok(StoredMembers {
            voters: members.voter_ids().map(ReplicaId).collect(),
            all: members.nodes().map(|(id, _)| ReplicaId(*id)).collect(),
        })
    }
}
