//! What to use in place of each of etcd's flags.

use std::ffi::OsString;

/// Names without `experimental-`. One that ends with `-` is a prefix, and the first match counts.
#[rustfmt::skip]
const EQUIVALENTS: &[(&str, &str)] = &[
    ("name", "leave it out; hosts get numeric ids"),
    ("config-file", "use --config, with a TOML file of Godwit's settings"),
    ("listen-client-urls listen-client-http-urls", "use --listen-etcd"),
    ("advertise-client-urls", "use --set etcd.advertise=ADDR"),
    ("listen-peer-urls", "use --listen"),
    ("initial-advertise-peer-urls", "use --advertise"),
    ("initial-cluster initial-cluster- discovery discovery-", "use --join, and run 'godwit init' once"),
    ("listen-metrics-urls metrics", "use --listen-metrics"),
    ("cert-file", "use --etcd-cert-file"),
    ("key-file", "use --etcd-key-file"),
    ("trusted-ca-file client-cert-auth", "use --etcd-trusted-ca-file"),
    ("client-crl-file peer-crl-file", "use 'godwit cert revoke'"),
    ("peer- auto-tls self-signed-cert-validity", "use --certs-dir, with certificates from 'godwit cert'"),
    ("auth-token-ttl", "use --set security.token_ttl_ms=MS"),
    ("quota-backend-bytes", "use 'godwit keyspace create|update NAME --quota-bytes'"),
    ("auto-compaction-", "use 'godwit keyspace create|update NAME --retention-ms'"),
    ("max-request-bytes", "use 'godwit keyspace create|update NAME --max-request-bytes'"),
    ("max-txn-ops", "use 'godwit keyspace create|update NAME --max-txn-ops'"),
    ("watch-progress-notify-interval", "use --set etcd.progress_interval_ms=MS"),
    ("heartbeat-interval", "use --set raft.heartbeat_ms=MS"),
    ("election-timeout", "use --set raft.election_min_ms=MS and raft.election_max_ms"),
    ("snapshot-count snapshot-catchup-entries max-snapshots max-wals", "use --set log.live_bytes_max=BYTES"),
    ("wal-dir", "the WAL is the directory 'log' in --data-dir"),
    ("log-level", "use --log-filter"),
    ("logger log-outputs enable-log-rotation log-rotation-", "the log goes to standard error; see --log-format"),
    ("initial-corrupt-check corrupt-check-time compact-hash-check-", "use 'godwit admin scrub'"),
    ("force-new-cluster", "use 'godwit admin recover'"),
    ("enable-grpc-gateway enable-lease- strict-reconfig-check pre-vote", "leave it out; this is always on"),
    (
        "auth-token backend- bcrypt-cost bootstrap-defrag- cipher-suites client-cert- client-key-file compaction- \
         cors distributed-tracing- downgrade-check-time enable-distributed-tracing enable-pprof enable-v2 \
         enable-v2v3 feature-gates grpc-keepalive- host-whitelist initial-election-tick-advance \
         max-concurrent-streams max-learners memory-mlock proxy proxy- raft-read-timeout raft-write-timeout \
         socket-reuse- stop-grpc-service-on-defrag tls-min-version tls-max-version txn-mode- unsafe-no-fsync \
         v2-deprecation warning-",
        "leave it out; Godwit has no equivalent",
    ),
];

/// A line for each of etcd's flags among `arguments`.
pub(super) fn hints(arguments: &[OsString]) -> Vec<String> {
    let hint = |argument: &OsString| {
        let flag = argument.to_str()?.split('=').next()?;
        let name = flag
            .strip_prefix('-')?
            .trim_start_matches('-')
            .trim_start_matches("experimental-");
        let fits = |known: &str| known == name || known.ends_with('-') && name.starts_with(known);
        let (_, advice) = EQUIVALENTS.iter().find(|(names, _)| names.split(' ').any(fits))?;
        Some(format!("{} is etcd's flag: {advice}", flag.escape_debug()))
    };
    arguments.iter().filter_map(hint).collect()
}
