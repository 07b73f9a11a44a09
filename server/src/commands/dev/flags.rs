//! The flags of `godwit dev`.

use std::path::PathBuf;

use clap::Args;

use crate::commands::serve::flags::parse_assignment;

/// Flags of `godwit dev`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Each host is a process on 127.0.0.1, in its own zone. Ctrl-C stops them and keeps the \
                  data. The next start in the same directory resumes with the same hosts, regions and ports. With \
                  --certs-dir the cluster is secure, and missing certificates are created there."
)]
pub struct DevArgs {
    /// Number of hosts in a new cluster [default: 1, or 2 per region]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    pub hosts: Option<u16>,
    /// Spread a new cluster over this many regions at emulated distances: up to 4, named us, eu, ap and sa
    #[arg(long, value_name = "N")]
    pub regions: Option<u16>,
    /// Directory for the hosts' data and logs
    #[arg(long, value_name = "DIR", default_value = "godwit-dev")]
    pub data_dir: PathBuf,
    /// First of the consecutive ports of a new cluster; 0 picks free ones [default: 7420]
    #[arg(long)]
    pub port: Option<u16>,
    /// Serve etcd's v3 API here, for the keyspace NAME or else `default`; further hosts take the next ports;
    /// may be repeated
    #[arg(long, value_name = "[NAME=]ADDR", value_delimiter = ',')]
    pub listen_etcd: Vec<String>,
    /// Let --listen-etcd serve anyone beyond loopback, without certificates
    #[arg(long)]
    pub insecure: bool,
    /// Change a setting on every host, as with `godwit serve`; may be repeated
    #[arg(long = "set", value_name = "FIELD=VALUE", value_parser = parse_assignment)]
    pub assignments: Vec<(String, String)>,
}
