//! Users and roles between etcd's records and a keyspace's realm.

use std::io::Write;

use futures_util::{TryStreamExt, stream};
use godwit_etcdfile::{Auth, Database, Role};
use placement::auth::{Realm, Secret, User};
use tonic::{Code, Status};

use crate::api::{grant, permission};
use crate::{Client, Endpoint, pb};

/// The users and roles of a running etcd. Only its snapshot has the password hashes, so if there are any users
/// or roles, one is saved to a temporary file. With Auth on, the client needs the role root.
pub async fn fetch_realm(etcd: &Client) -> Result<Realm, Status> {
    let users = match etcd.call(pb::UserListRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => return Ok(Realm::default()),
        listed => listed?.users,
    };
    if users.is_empty() && etcd.call(pb::RoleListRequest {}).await?.roles.is_empty() {
        return Ok(Realm::default());
    }
    let no_room =
        |error: std::io::Error| Status::internal(format!("cannot keep a snapshot in TMPDIR: {error}"));
    let mut file = tempfile::tempfile().map_err(no_room)?;
    let mut blobs = etcd.stream(stream::iter([pb::SnapshotRequest {}])).await?;
    while let Some(response) = blobs.try_next().await? {
        file.write_all(&response.blob).map_err(no_room)?;
    }
    let database = Database::read(file).map_err(|error| Status::data_loss(error.to_string()))?;
    Ok(realm_of(database.contents.auth))
}

pub(super) fn realm_of(auth: Auth) -> Realm {
    let users = auth.users.into_iter().map(|user| {
        let has_password =
            !user.password.is_empty() && !user.options.is_some_and(|options| options.no_password);
        let password = has_password.then(|| Secret(String::from_utf8_lossy(&user.password).into_owned()));
        (
            user.name,
            User {
                password,
                roles: user.roles.into_iter().collect(),
                ..User::default()
            },
        )
    });
    let roles = auth.roles.into_iter().map(|role| {
        // Older releases of etcd accept an empty start, and ranges that hold no key.
        let grants = role.permissions.into_iter().filter_map(|mut permission| {
            if permission.key.is_empty() && !permission.range_end.is_empty() {
                permission.key = vec![0].into();
            }
            grant(Some(permission))
                .ok()
                .filter(|grant| grant.keys.contains(&grant.keys.start))
        });
        (role.name, grants.collect())
    });
    Realm::of_keyspace(auth.is_enabled, users.collect(), roles.collect())
}

/// An Argon2 hash goes along. It matches no password in etcd, but works again in a keyspace.
pub(crate) fn auth_of(realm: &Realm) -> Auth {
    let users = realm.users.iter().map(|(name, user)| godwit_etcdfile::User {
        name: name.clone(),
        password: user
            .password
            .clone()
            .map(|hash| hash.0.into_bytes())
            .unwrap_or_default(),
        roles: user.roles.iter().cloned().collect(),
        options: Some(pb::UserAddOptions {
            no_password: user.password.is_none(),
        }),
    });
    let roles = realm.roles.iter().map(|(name, grants)| Role {
        name: name.clone(),
        permissions: grants.iter().map(permission).collect(),
    });
    Auth {
        is_enabled: realm.is_enabled,
        users: users.collect(),
        roles: roles.collect(),
    }
}
