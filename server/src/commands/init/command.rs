//! `godwit init`: makes a fresh host the first of a cluster, with the key space cut into shards.
//!
//! The call goes to the first address of `--connect` and to no other. Where one host does not answer the next may be
//! fresh, and would become the first of a second cluster beside the one that is only out of reach.

use std::{
    cmp::Ordering,
    io::{self, Write},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use client::{
    AdminClient, AdminError,
    proto::{InitRequest, ShardsReply, ShardsRequest},
};
use ml::table::{self, Input, InputArgs};
use placement::SHARDS_MAX;

use super::flags::{InitArgs, InitRanges};
use crate::calls::connect;
use crate::cli::ConnectArgs;
use crate::{Exit, VerbError, text};

/// Why a file does not cut the key space. Lines count from 1.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SplitFileError {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file is not text, or is too large.
    #[error(transparent)]
    Content(Box<table::Error>),
    /// The file is empty.
    #[error("holds no key; for a single shard say --shards 1")]
    NoKeys,
    /// A key stands on two lines.
    #[error("line {line}: {key} is listed twice")]
    Duplicate {
        /// The second of the lines.
        line: usize,
        /// The key.
        key: String,
    },
    /// A key is before the one of the line above.
    #[error("line {line}: {key} is before {above}, the previous key; sort the file with LC_ALL=C sort")]
    NotRising {
        /// The line.
        line: usize,
        /// The key.
        key: String,
        /// The key of the line above.
        above: String,
    },
    /// More keys than there may be shards.
    #[error("holds {keys} keys; at most {} are possible", SHARDS_MAX - 1)]
    TooMany {
        /// Keys in the file.
        keys: usize,
    },
}

impl From<table::Error> for SplitFileError {
    fn from(error: table::Error) -> Self {
        Self::Content(Box::new(error))
    }
}

const NO_GOAL: &str = "No survival goal is chosen. With hosts in several regions, choose one:
  godwit admin rules set --survive zone     quorums follow their clients; a lost region can lose its latest writes
  godwit admin rules set --survive region   shards outlive a region; every write waits for a second one";

/// So many shards start well within the default deadline of a request.
const SHARDS_STARTED_QUICKLY: usize = 128;

/// A host refuses `init` while another cluster calls it. This outlasts a Raft link's connect timeout and its
/// pause before the next attempt.
const HOST_UPTIME_MIN: Duration = Duration::from_secs(3);

/// The hosts of a `--join` list that are running join well within this time.
const JOIN_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Makes the first address of `connect` the first host of a new cluster, and prints the cluster's id.
pub async fn init(connect: &ConnectArgs, args: InitArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let request = request_of(&args)?;
    let shards = shards_of(&request);
    let host = connect::operator_of_first(connect)?;
    wait_for_callers(connect, &host).await?;
    let reply = host.init(request).await.map_err(|error| failed(connect, error))?;
    let is_created = args.hosts <= 1
        && tokio::time::timeout(JOIN_WAIT, until_shards_exist(&host))
            .await
            .is_ok();
    let awaited = (!is_created).then_some(args.hosts);
    writeln!(out, "{}", confirmation(&reply.cluster_id, shards, awaited))?;
    explain_shards(&args, shards);
    let survival = match args.survive {
        Some(goal) => crate::commands::admin::rules::set_first_goal(connect, host.clone(), goal).await?,
        None => NO_GOAL,
    };
    writeln!(out, "{survival}")?;
    // No error, since a cluster may begin with one host.
    if let Some(goal) = args.survive.filter(|_| is_created)
        && let Err(unmet @ VerbError::GoalUnmet { .. }) =
            crate::commands::admin::rules::check_goal(connect, goal, &Default::default()).await
    {
        crate::output::notice(format!("warning: {unmet}"));
    }
    if let Some(rule) = args.reads {
        crate::commands::admin::rules::set_first_reads(connect, host, rule).await?;
        if rule != crate::cli::ReadsArg::Index {
            writeln!(out, "{}", crate::commands::admin::read_rules::ASSUMPTION)?;
        }
    }
    Ok(Exit::Ok)
}

/// Gives a cluster that has a member at this address the time to call a host that has just started.
async fn wait_for_callers(connect: &ConnectArgs, host: &AdminClient) -> Result<(), VerbError> {
    let is_empty = match host.status().await {
        Err(error @ AdminError::Unreachable { .. }) => return Err(failed(connect, error)),
        // `init` has the better words for any other error.
        status => status.ok().is_none_or(|status| status.cluster_id.is_empty()),
    };
    if let Some(address) = connect.connect.first().filter(|_| is_empty) {
        let uptime_ms = host
            .shard_loads_of(address)
            .await
            .map_or(0, |reply| reply.uptime_ms);
        tokio::time::sleep(HOST_UPTIME_MIN.saturating_sub(Duration::from_millis(uptime_ms))).await;
    }
    Ok(())
}

async fn until_shards_exist(host: &AdminClient) {
    let exist = |reply: ShardsReply| !reply.shards.is_empty();
    while !host.shards(ShardsRequest::default()).await.is_ok_and(exist) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Warns of the two surprises that the confirmation does not show.
fn explain_shards(args: &InitArgs, shards: usize) {
    if args.ranges.shards.is_some_and(|count| count > 1) {
        crate::output::notice(
            "--shards divides all byte values evenly, so text keys fall into few of the shards; \
             `godwit kv locate KEY` shows which, and --split-at or `godwit admin split` sets other bounds",
        );
    }
    if shards > SHARDS_STARTED_QUICKLY {
        crate::output::notice(format!(
            "the {shards} shards start in the background, which can take minutes; \
             a shard serves requests once `godwit admin shards` shows its home"
        ));
    }
}

fn request_of(args: &InitArgs) -> Result<InitRequest, VerbError> {
    let InitRanges { shards, split_at } = &args.ranges;
    let split_at = match split_at {
        Some(path) => read_split_keys(path).map_err(|source| VerbError::SplitFile {
            path: path.clone(),
            source,
        })?,
        None => Vec::new(),
    };
    let by_default = u32::from(args.ranges.split_at.is_none());
    Ok(InitRequest {
        shards: shards.unwrap_or(by_default),
        split_at,
        replication_factor: args.replication_factor,
        hosts: args.hosts,
    })
}

/// A split key begins a shard, and one more shard comes before the first of them.
fn shards_of(request: &InitRequest) -> usize {
    match request.split_at.len() {
        0 => request.shards as usize,
        keys => keys + 1,
    }
}

/// `awaited` is the value of `--hosts`, unless the shards exist.
fn confirmation(cluster_id: &str, shards: usize, awaited: Option<u32>) -> String {
    let shards = match shards {
        1 => "1 shard".to_owned(),
        more => format!("{more} shards"),
    };
    match awaited {
        None => format!("cluster {cluster_id}\n{shards} created"),
        Some(0 | 1) => {
            format!("cluster {cluster_id}\n{shards} to be created once enough hosts of --join have joined")
        }
        Some(more) => format!("cluster {cluster_id}\n{shards} to be created once {more} hosts have joined"),
    }
}

fn failed(connect: &ConnectArgs, error: AdminError) -> VerbError {
    match error {
        AdminError::Unreachable { cause } => VerbError::NotServing {
            address: connect.connect.first().cloned().unwrap_or_default(),
            cause,
        },
        other => connect::failed(connect, "godwit admin status")(other),
    }
}

pub(crate) fn read_split_keys(path: &Path) -> Result<Vec<Bytes>, SplitFileError> {
    checked_keys(Input::open(path, &InputArgs::default().options())?)
}

fn checked_keys(input: Input) -> Result<Vec<Bytes>, SplitFileError> {
    let mut keys: Vec<Bytes> = Vec::new();
    for (line, key) in table::read_split_keys(input)? {
        check_follows(line as usize, &key, keys.last())?;
        keys.push(key.into());
    }
    match keys.len() {
        0 => Err(SplitFileError::NoKeys),
        keys @ SHARDS_MAX.. => Err(SplitFileError::TooMany { keys }),
        _ => Ok(keys),
    }
}

fn check_follows(line: usize, key: &[u8], above: Option<&Bytes>) -> Result<(), SplitFileError> {
    let above = above.map(|above| &above[..]).unwrap_or_default();
    match key.cmp(above) {
        Ordering::Greater => Ok(()),
        Ordering::Equal => Err(SplitFileError::Duplicate {
            line,
            key: text::quoted(key),
        }),
        Ordering::Less => Err(SplitFileError::NotRising {
            line,
            key: text::quoted(key),
            above: text::quoted(above),
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn split_keys(file: &[u8]) -> Result<Vec<Bytes>, SplitFileError> {
        checked_keys(Input::copy(file, "keys")?)
    }

    fn refused(file: &[u8]) -> String {
        split_keys(file).unwrap_err().to_string()
    }

    fn args(ranges: InitRanges) -> InitArgs {
        InitArgs {
            survive: None,
            reads: None,
            ranges,
            replication_factor: 3,
            hosts: 0,
        }
    }

    #[test]
    fn keys_are_the_bytes_of_the_lines() {
        let keys = |file: &[u8]| split_keys(file).unwrap();
        assert_eq!(keys(b"a\nb\nba"), ["a", "b", "ba"]);
        assert_eq!(keys(b"\xef\xbb\xbf\\x40\n\nb\n\n"), ["@", "b"]);
        assert_eq!(keys(b"a\r\nb\r\n"), ["a", "b"], "line ends are no part of keys");
        assert_eq!(
            keys(b"a\tb\na \n\xff\xfe\n").len(),
            3,
            "other white space is, and keys are bytes"
        );
    }

    #[test]
    fn a_faulty_line_is_named() {
        assert_eq!(refused(b""), "holds no key; for a single shard say --shards 1");
        assert!(
            refused(b"\nb\n\na\n\n").starts_with("line 4:"),
            "empty lines are counted"
        );
        assert_eq!(refused(b"a\nb\nb\n"), r#"line 3: "b" is listed twice"#);
        assert_eq!(
            refused(b"a\nab\nB\n"),
            r#"line 3: "B" is before "ab", the previous key; sort the file with LC_ALL=C sort"#
        );
    }

    #[test]
    fn as_many_shards_as_by_number() {
        let file = |keys: usize| (0..keys).map(|key| format!("{key:05}\n")).collect::<String>();
        let most = split_keys(file(SHARDS_MAX - 1).as_bytes()).unwrap();
        assert_eq!(most.len(), 16_383);
        assert_eq!(
            refused(file(SHARDS_MAX).as_bytes()),
            "holds 16384 keys; at most 16383 are possible"
        );
    }

    #[test]
    fn the_request_says_how_to_cut() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keys");
        std::fs::write(&path, "k\nq\n").unwrap();
        let split_at = args(InitRanges {
            shards: None,
            split_at: Some(path),
        });
        let request = request_of(&split_at).unwrap();
        assert_eq!(
            (request.shards, shards_of(&request)),
            (0, 3),
            "and one before \"k\""
        );
        assert_eq!(request.split_at, ["k", "q"]);
        let by_number = args(InitRanges {
            shards: Some(64),
            split_at: None,
        });
        assert_eq!(shards_of(&request_of(&by_number).unwrap()), 64);
        let by_default = args(InitRanges {
            shards: None,
            split_at: None,
        });
        assert_eq!(shards_of(&request_of(&by_default).unwrap()), 1);
    }

    #[test]
    fn the_confirmation_says_when_the_shards_exist() {
        assert_eq!(confirmation("0a1b", 64, None), "cluster 0a1b\n64 shards created");
        assert_eq!(
            confirmation("0a1b", 1, Some(3)),
            "cluster 0a1b\n1 shard to be created once 3 hosts have joined"
        );
    }

    #[tokio::test]
    async fn a_missing_file_is_named_before_any_host_is_asked() {
        let connect = ConnectArgs { connect: vec![] };
        let missing = args(InitRanges {
            shards: None,
            split_at: Some("no/such/file".into()),
        });
        let error = init(&connect, missing, &mut Vec::new()).await.unwrap_err();
        assert!(
            error.to_string().starts_with("no/such/file: cannot be read: "),
            "{error}"
        );
    }

    #[tokio::test]
    async fn only_the_first_address_is_asked() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let second = TcpListener::bind("127.0.0.1:0").unwrap();
        let (first, other) = (listener.local_addr().unwrap(), second.local_addr().unwrap());
        drop(listener);
        let connect = ConnectArgs {
            connect: vec![first.to_string(), other.to_string()],
        };
        let by_number = args(InitRanges {
            shards: Some(1),
            split_at: None,
        });
        let error = init(&connect, by_number, &mut Vec::new()).await.unwrap_err();
        let VerbError::NotServing { address, .. } = error else {
            panic!("{error}")
        };
        assert_eq!(address, first.to_string());
        second.set_nonblocking(true).unwrap();
        assert_eq!(
            second.accept().unwrap_err().kind(),
            io::ErrorKind::WouldBlock,
            "was asked"
        );
    }
}
