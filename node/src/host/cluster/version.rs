//! A host's part in raising the cluster version: what it supports, and the format of its data directory.
//!
//! The format follows the announced cluster version, not the build. So a host can return to the previous build
//! until the whole cluster has moved on, and that build refuses the directory afterwards.
//!
//! Data of any release opens, but a host serves no client and proposes no upkeep until its directory is prepared for
//! [`ClusterVersion::SERVED_MIN`]. Whatever lies behind that gate may use all entries up to that version.

use placement::ClusterVersion;

use crate::host::{Host, Identity};

/// The format of a data directory that may hold entries of `version`.
pub(crate) const fn format_for(version: ClusterVersion) -> u32 {
    version.0 + 1
}

/// Why a member serves no clients yet, if its version is the reason.
pub(crate) fn outdated_reason(host: &Host) -> Option<String> {
    (!host.has_served_version()).then(|| {
        format!(
            "the data is at cluster version {}, and this host serves from version {} on. The version rises once all \
             members run this release and answer; decommission dead ones with the release that they ran",
            host.prepared_version(),
            ClusterVersion::SERVED_MIN
        )
    })
}

/// Runs `task` once the gate is open.
pub(crate) fn once_served<T: Future<Output = ()>>(host: &Host, task: T) -> impl Future<Output = ()> + use<T> {
    let mut identities = host.identities();
    async move {
        let is_served = |identity: &Identity| identity.format >= format_for(ClusterVersion::SERVED_MIN);
        if identities.wait_for(is_served).await.is_ok() {
            task.await;
        }
    }
}

impl Host {
    /// The highest version that this host agrees to. The setting cannot take back what the directory is ready for.
    pub(crate) fn supported_version(&self) -> ClusterVersion {
        match self.config().cluster_version_max {
            0 => ClusterVersion::LATEST,
            max => ClusterVersion(max).clamp(self.prepared_version(), ClusterVersion::LATEST),
        }
    }

    /// Why `cluster_version_max` does not keep a rollback to its version possible, if it does not.
    pub(crate) fn version_hold_warning(&self) -> Option<String> {
        hold_warning(
            ClusterVersion(self.config().cluster_version_max),
            self.prepared_version(),
        )
    }

    pub(crate) fn prepared_version(&self) -> ClusterVersion {
        ClusterVersion(self.shared.cluster.identity.borrow().format - 1)
    }

    /// Whether the gate is open. Unlike [`Self::cluster_version`], this is known from the start, and never falls.
    pub fn has_served_version(&self) -> bool {
        self.prepared_version() >= ClusterVersion::SERVED_MIN
    }
}

fn hold_warning(max: ClusterVersion, prepared: ClusterVersion) -> Option<String> {
    if max.0 > 0 && max < prepared {
        return Some(format!(
            "cluster_version_max={max} comes too late: the data directory is at version {prepared} already, and \
             allows no rollback to a release that lacks it. Remove the setting, or raise it to {prepared}"
        ));
    }
    (max >= ClusterVersion::LATEST).then(|| {
        format!(
            "cluster_version_max={max} has no effect, since this build ends at version {}. To keep a rollback \
             possible, set it to the version from before the upgrade",
            ClusterVersion::LATEST
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_below_the_data_directory_comes_too_late() {
        let (latest, earlier) = (
            ClusterVersion::LATEST,
            ClusterVersion(ClusterVersion::LATEST.0 - 1),
        );
        assert_eq!(hold_warning(ClusterVersion(0), latest), None);
        assert_eq!(hold_warning(earlier, earlier), None);
        let warning = hold_warning(earlier, latest);
        assert!(warning.is_some_and(|text| text.contains("comes too late")));
    }
}
