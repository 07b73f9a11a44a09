//! `godwit user` and `godwit role`.

use bytes::Bytes;
use client::KeyRange;
use client::proto::change_rights_request::Change;
use client::proto::{KeyGrant, NewPassword, NewUser, RoleGrant, RoleInfo, Secret, UserRole};
use placement::auth::{AuthError, ClusterRole};
use serde_json::{Value, json};

use super::flags::{AccessArg, GrantKeysArgs, RealmArgs, RoleVerb, UserVerb};
use super::{Output, SecurityError, Target, password};
use crate::cli::ConnectArgs;
use crate::text::{escaped, octets, quoted, range, table, words};

pub(crate) async fn user(hosts: &ConnectArgs, args: &RealmArgs<UserVerb>) -> Result<Output, SecurityError> {
    let target = Target::new(hosts, args.keyspace.as_deref(), "godwit user list")?;
    let (text, change) = match args.verb.clone() {
        UserVerb::List { name } => return users(&target, name).await,
        UserVerb::Passwd { name, password } => {
            return set_password(&target, name, password::new(&password)?).await;
        }
        UserVerb::Add {
            name: user,
            roles,
            reuse_name,
            password,
        } => {
            let (text, password) = (format!("added user {user}"), password::new(&password)?);
            let add = if reuse_name {
                Change::AddUserReusingName
            } else {
                Change::AddUser
            };
            (
                text,
                add(NewUser {
                    user,
                    password,
                    roles,
                }),
            )
        }
        UserVerb::Delete { name } => (format!("deleted user {name}"), Change::DeleteUser(name)),
        UserVerb::GrantRole { name: user, role } => (
            format!("granted role {role} to user {user}"),
            Change::GrantRole(UserRole { user, role }),
        ),
        UserVerb::RevokeRole { name: user, role } => (
            format!("revoked role {role} from user {user}"),
            Change::RevokeRole(UserRole { user, role }),
        ),
    };
    target.change(text, change).await
}

pub(crate) async fn role(hosts: &ConnectArgs, args: &RealmArgs<RoleVerb>) -> Result<Output, SecurityError> {
    let target = Target::new(hosts, args.keyspace.as_deref(), "godwit role list")?;
    let (text, change) = match args.verb.clone() {
        RoleVerb::List { name } => return roles(&target, name).await,
        RoleVerb::Add { name } => (format!("added role {name}"), Change::AddRole(name)),
        RoleVerb::Delete { name } => (format!("deleted role {name}"), Change::DeleteRole(name)),
        RoleVerb::Grant {
            name: role,
            access,
            keys,
        } => {
            let grant = KeyGrant {
                read: access != AccessArg::Write,
                write: access != AccessArg::Read,
                ..selected(&keys)?
            };
            (
                format!(
                    "granted {} on {} to role {role}",
                    access_of(&grant),
                    keys_of(&grant)
                ),
                Change::GrantKeys(RoleGrant {
                    role,
                    grant: Some(grant),
                }),
            )
        }
        RoleVerb::Revoke { name: role, keys } => {
            let grant = selected(&keys)?;
            (
                format!("revoked {} from role {role}", keys_of(&grant)),
                Change::RevokeKeys(RoleGrant {
                    role,
                    grant: Some(grant),
                }),
            )
        }
    };
    target.change(text, change).await
}

async fn set_password(
    target: &Target<'_>,
    name: Option<String>,
    password: Option<Secret>,
) -> Result<Output, SecurityError> {
    let caller = target.admin.who_am_i().await.map_err(target.failed())?;
    let user = name.unwrap_or_else(|| caller.user.clone());
    let is_admin = caller.roles.iter().any(|role| role == ClusterRole::Admin.name());
    let text = format!("changed the password of user {user}");
    let reply = match password {
        Some(password) if user == caller.user && !is_admin && target.keyspace.is_none() => {
            target.admin.change_own_password(password).await
        }
        _ => {
            target
                .admin
                .change_rights(
                    target.keyspace,
                    Change::SetPassword(NewPassword { user, password }),
                )
                .await
        }
    };
    Ok(Output::of_change(reply.map_err(target.failed())?, text))
}

async fn users(target: &Target<'_>, name: Option<String>) -> Result<Output, SecurityError> {
    let mut users = target
        .for_display()
        .rights(target.keyspace)
        .await
        .map_err(target.failed())?
        .users;
    if let Some(name) = name {
        users = vec![
            users
                .into_iter()
                .find(|user| user.name == name)
                .ok_or(AuthError::NoUser)?,
        ];
    }
    let documents = users
        .iter()
        .map(|user| json!({"name": user.name, "roles": user.roles, "has_password": user.has_password}));
    let rows = users.iter().map(|user| {
        [
            user.name.as_str(),
            if user.has_password { "yes" } else { "no" },
            &user.roles.join(", "),
        ]
        .map(|cell: &str| escaped(cell.as_bytes()))
    });
    Ok(Output(
        json!({"users": Value::from_iter(documents)}),
        table(["user", "password", "roles"].map(words), rows),
    ))
}

async fn roles(target: &Target<'_>, name: Option<String>) -> Result<Output, SecurityError> {
    let mut roles = target
        .for_display()
        .rights(target.keyspace)
        .await
        .map_err(target.failed())?
        .roles;
    if let Some(name) = name {
        roles = vec![
            roles
                .into_iter()
                .find(|role| role.name == name)
                .ok_or(AuthError::NoRole)?,
        ];
    }
    let mut rows = Vec::new();
    for role in &roles {
        let row = |access: &str, keys| [escaped(role.name.as_bytes()), access.to_owned(), keys];
        rows.extend(
            role.grants
                .iter()
                .map(|grant| row(access_of(grant), keys_of(grant))),
        );
        if role.grants.is_empty() {
            rows.push(row(
                if role.is_built_in { "built in" } else { "-" },
                "-".to_owned(),
            ));
        }
    }
    Ok(Output(
        json!({"roles": Value::from_iter(roles.iter().map(role_document))}),
        table(["role", "access", "keys"].map(words), rows.into_iter()),
    ))
}

fn role_document(role: &RoleInfo) -> Value {
    let grants = role.grants.iter().map(|grant| {
        let end = (!grant.end.is_empty()).then(|| octets(&grant.end));
        json!({"access": access_of(grant), "start": octets(&grant.start), "end": end})
    });
    json!({"name": role.name, "built_in": role.is_built_in, "grants": Value::from_iter(grants)})
}

fn selected(args: &GrantKeysArgs) -> Result<KeyGrant, SecurityError> {
    let start = args.encoding.decode(args.key.as_deref().unwrap_or_default())?;
    let end = match &args.end {
        Some(end) => args.encoding.decode(end)?,
        None if args.all || args.from_key => Bytes::new(),
        None if args.prefix => KeyRange::prefix(start.clone()).end,
        None => KeyRange::of::<Bytes>(&start..=&start).end,
    };
    Ok(KeyGrant {
        start,
        end,
        ..KeyGrant::default()
    })
}

fn access_of(grant: &KeyGrant) -> &'static str {
    match (grant.read, grant.write) {
        (true, true) => "readwrite",
        (true, false) => "read",
        (false, _) => "write",
    }
}

fn keys_of(KeyGrant { start, end, .. }: &KeyGrant) -> String {
    if start.is_empty() && end.is_empty() {
        "all keys".to_owned()
    } else if *end == KeyRange::of::<Bytes>(start..=start).end {
        format!("key {}", quoted(start))
    } else if *end == KeyRange::prefix(start.clone()).end {
        format!("prefix {}", quoted(start))
    } else {
        range(start, end)
    }
}
