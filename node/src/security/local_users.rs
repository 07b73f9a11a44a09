//! Keeps the machine's other users away from protected keyspaces, in a cluster that does not require
//! certificates.
//!
//! A keyspace is protected if its listeners demand a certificate or a password. The host's own port leads to
//! the same data, by admin calls and by the protocols between hosts. While any keyspace is protected, a
//! loopback port therefore serves those only to trusted users, by the owner of the caller's socket. All
//! keyspaces are closed together, since a peer or an admin cannot be confined to some.
//!
//! A port beyond loopback has callers without a known owner, and is the subject of [`super::exposure`].

use std::net::SocketAddr;

use placement::Keyspace;
use placement::auth::Auth;

use super::socket_owner::socket_owner;
use super::{Connection, Denied, Security};
use crate::host::Host;

/// The packages' backup service runs as this user.
const BACKUP_USER: &str = "godwit-backup";
const ROOT_UID: u32 = 0;

impl Security {
    /// Must be called before the host's own port accepts connections.
    pub(crate) fn note_bound_address(&self, address: SocketAddr) {
        if address.ip().to_canonical().is_loopback() {
            self.loopback_address.get_or_init(|| address);
        }
    }
}

/// The name of a protected keyspace, if there is one.
pub(super) fn protected_keyspace(host: &Host, auth: &Auth) -> Option<String> {
    let with_auth = auth
        .keyspaces
        .iter()
        .filter(|(name, realm)| match realm.is_enabled {
            // A dropped keyspace leaves a realm without users.
            true => !realm.users.is_empty(),
            // An import whose source has users marks its copy with an empty realm, and enables Auth only at
            // the end.
            false => name.ends_with(Keyspace::STAGING_SUFFIX),
        });
    let recorded = auth
        .own_cas
        .values()
        .flatten()
        .chain(with_auth.map(|(name, _)| name));
    let mut names = host
        .config()
        .etcd
        .with_own_ca()
        .chain(recorded.map(String::as_str));
    names.next().map(str::to_owned)
}

/// Checks a caller that has shown no credentials for a call that can reach a keyspace.
pub(super) async fn check_local_user(host: &Host, connection: &Connection) -> Result<(), Denied> {
    let security = host.security();
    let (Some(&to), Some(from)) = (security.loopback_address.get(), connection.remote()) else {
        return Ok(());
    };
    let denied = match protected_keyspace(host, &security.rights().auth) {
        Some(name) => Denied::LocalUser(name),
        None if security.has_lost_rights() => Denied::RightsLost,
        None => return Ok(()),
    };
    // The host itself relays for a caller who has passed this check.
    if godwit_net::Shortcut::is_origin_of(from) {
        return Ok(());
    }
    let is_trusted = match connection.has_trusted_owner.get() {
        Some(known) => *known,
        None => {
            let found = host.blocking(move || socket_owner(from, to).map(is_trusted));
            let found = found.await.ok_or(Denied::UnknownOwner)?;
            *connection.has_trusted_owner.get_or_init(|| found)
        }
    };
    is_trusted.then_some(()).ok_or(denied)
}

/// Root and the host's own user can read the data directory anyway.
fn is_trusted(uid: u32) -> bool {
    let backup_uid = || uid_of(BACKUP_USER, &std::fs::read_to_string("/etc/passwd").ok()?);
    uid == ROOT_UID || uid == rustix::process::geteuid().as_raw() || Some(uid) == backup_uid()
}

fn uid_of(name: &str, passwd: &str) -> Option<u32> {
    let entry = passwd
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    entry.split(':').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_its_whole_name() {
        let passwd = "godwit:x:990:980::/:\ngodwit-backups:x:991:981::/:\ngodwit-backup:x:992:982::/:\n";
        assert_eq!(uid_of(BACKUP_USER, passwd), Some(992));
        assert_eq!(uid_of("backup", passwd), None);
    }
}
