//! An operator's steps, through the binary. The host with index `n` has the id `n + 1`.

use std::path::PathBuf;

use client::proto::InitRequest;

use crate::harness::{Cluster, eventually, godwit, until};

pub(super) struct Site(pub(super) Cluster);

/// What a command has printed. A slow machine adds notices to `errors`, so search it, and never compare it.
#[derive(Debug)]
pub(super) struct Printed {
    pub(super) output: String,
    pub(super) errors: String,
}

impl Printed {
    pub(super) fn mentions(&self, words: &str) -> bool {
        self.output.contains(words) || self.errors.contains(words)
    }
}

impl Site {
    /// One shard with the keys `apple` and `zebra`.
    pub(super) async fn start(hosts: u32) -> Self {
        let mut site = Self(Cluster::processes(1));
        site.0.hosts[0].settings = vec!["balancer.enabled=false".to_owned()];
        site.restart(&[0]);
        let request = InitRequest {
            shards: 1,
            hosts,
            replication_factor: hosts,
            ..InitRequest::default()
        };
        site.0.init_as(request).await;
        for _ in 1..hosts {
            site.join_at(0).await;
        }
        site.0.wait_until_settled(1).await;
        site.write(0, "first").await;
        site
    }

    pub(super) async fn join_at(&mut self, seed: usize) {
        let (index, hosts) = (self.0.add_host(), &mut self.0.hosts);
        hosts[index].join = Some(hosts[seed].address.clone());
        hosts[index].settings = hosts[seed].settings.clone();
        hosts[index].start("");
        until("it joins", || hosts[index].log().contains("member of a cluster")).await;
    }

    pub(super) fn restart(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.0.hosts[*host].start(""));
    }

    pub(super) fn kill(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.0.hosts[*host].kill());
    }

    pub(super) fn signal(&self, hosts: &[usize], name: &str) {
        hosts.iter().for_each(|host| self.0.hosts[*host].signal(name));
    }

    /// What a command prints, as an error if it fails.
    pub(super) fn run(&self, host: usize, line: &str) -> Result<Printed, Printed> {
        let line = format!("{line} --connect {}", self.0.hosts[host].address);
        match godwit(&Vec::from_iter(line.split(' '))) {
            (Some(0), output, errors) => Ok(Printed { output, errors }),
            (_, output, errors) => Err(Printed { output, errors }),
        }
    }

    /// Returns the standard output.
    pub(super) async fn until_ok(&self, host: usize, line: &str) -> String {
        let attempt = || async { self.run(host, line).map_err(|printed| format!("{printed:?}")) };
        eventually(line, attempt).await.output
    }

    pub(super) async fn until_printed(&self, host: usize, line: &str, words: &str) {
        eventually(words, || async {
            let (Ok(printed) | Err(printed)) = self.run(host, line);
            printed
                .mentions(words)
                .then_some(())
                .ok_or(format!("{printed:?}"))
        })
        .await;
    }

    pub(super) async fn write(&self, host: usize, value: &str) {
        for key in ["apple", "zebra"] {
            self.until_ok(host, &format!("kv put {key} {value}")).await;
        }
    }

    pub(super) async fn assert_holds(&self, host: usize, value: &str) {
        self.assert_values(host, [value; 2]).await;
    }

    pub(super) async fn assert_values(&self, host: usize, [apple, zebra]: [&str; 2]) {
        let pairs = self.until_ok(host, "kv scan").await;
        assert_eq!(
            Vec::from_iter(pairs.split_whitespace()),
            ["apple", apple, "zebra", zebra]
        );
    }

    /// Splits shard 1 at `m`, without waiting for hosts that are down.
    pub(super) async fn split(&self, host: usize) {
        self.until_ok(host, "admin split 1 --at m").await;
        until("it is split", || self.files(host, "s2-").len() == 1).await;
    }

    /// A host's replicas whose names start with `prefix`.
    pub(super) fn files(&self, host: usize, prefix: &str) -> Vec<PathBuf> {
        let files = std::fs::read_dir(self.data(host).join("replicas"))
            .unwrap()
            .flatten();
        let named = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
        named
            .map(|file| file.path())
            .filter(|path| path.extension().is_none())
            .collect()
    }

    pub(super) fn data(&self, host: usize) -> PathBuf {
        self.0.hosts[host].folder.join("data")
    }

    /// Restores an offline backup of `hosts` into a new cluster. Also returns what the restore printed.
    /// An error is the backup's standard error.
    pub(super) async fn rescue(&self, hosts: &[usize], flags: &str) -> Result<(Self, Printed), String> {
        let directory = tempfile::tempdir().unwrap();
        let backup = directory.path().join("backup").display().to_string();
        let sources = hosts
            .iter()
            .map(|host| format!(" --from-data-dir {}", self.data(*host).display()));
        self.run(
            0,
            &format!("backup create {backup}{flags}{}", String::from_iter(sources)),
        )
        .map_err(|printed| printed.errors)?;
        let restored = Self(Cluster::start(1, 1).await);
        // A partial backup may lack the placement group's rules.
        let widen = if flags.contains("--allow-partial") {
            " --widen"
        } else {
            ""
        };
        let printed = restored
            .run(0, &format!("backup restore {backup}{flags}{widen}"))
            .unwrap();
        Ok((restored, printed))
    }

    /// Waits until no alarm is left, and all replicas agree.
    pub(super) async fn heal(&self) {
        crate::harness::wait_for_no_alarms(&self.0.hosts[0].address).await;
        self.until_ok(0, "admin scrub").await;
    }
}
