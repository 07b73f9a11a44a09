//! `godwit security`.

use client::proto::change_rights_request::Change;
use client::proto::{RevokeTokens, Secret, SecurityMode};
use placement::auth::ClusterRole;
use serde_json::json;

use super::flags::{CredentialArgs, ModeArg, SecurityVerb};
use super::{Output, SecurityError, Target, password};
use crate::cli::ConnectArgs;
use crate::text::{escaped, facts};

pub(crate) async fn security(
    hosts: &ConnectArgs,
    credentials: &CredentialArgs,
    verb: SecurityVerb,
) -> Result<Output, SecurityError> {
    let target = Target::new(hosts, None, "godwit security status")?;
    match verb {
        SecurityVerb::Status => status(&target).await,
        SecurityVerb::Mode { mode } => {
            let mode = match mode {
                ModeArg::Off => SecurityMode::Off,
                ModeArg::Prefer => SecurityMode::Prefer,
                ModeArg::Observe => SecurityMode::Observe,
                ModeArg::Require => SecurityMode::Require,
            };
            let reply = target
                .admin
                .set_security_mode(mode)
                .await
                .map_err(target.failed())?;
            Ok(Output::of_change(
                reply,
                format!("the security mode is {}", name(mode)),
            ))
        }
        SecurityVerb::Token => {
            let user = credentials.login.as_deref().ok_or(SecurityError::NoLogin)?;
            let text = password::supplied(credentials)?.map_or_else(|| password::prompt(user), Ok)?;
            let reply = target
                .admin
                .login(user, Secret { text })
                .await
                .map_err(target.failed())?;
            let token = reply.token.unwrap_or_default().text;
            Ok(Output(
                json!({"token": token, "expires_ms": reply.expires_ms}),
                token,
            ))
        }
        SecurityVerb::RevokeTokens => {
            target
                .change(
                    "revoked all tokens".to_owned(),
                    Change::RevokeTokens(RevokeTokens {}),
                )
                .await
        }
    }
}

fn name(mode: SecurityMode) -> String {
    mode.as_str_name()
        .trim_start_matches("SECURITY_MODE_")
        .to_lowercase()
}

async fn status(target: &Target<'_>) -> Result<Output, SecurityError> {
    let caller = target.for_display().who_am_i().await.map_err(target.failed())?;
    let revoked = match caller.roles.iter().any(|role| role == ClusterRole::Admin.name()) {
        true => Some(
            target
                .for_display()
                .rights(None)
                .await
                .map_err(target.failed())?
                .revoked_serials,
        ),
        false => None,
    };
    let cell = |text: &str| {
        if text.is_empty() {
            "-".to_owned()
        } else {
            escaped(text.as_bytes())
        }
    };
    let mode = name(caller.mode());
    Ok(Output(
        json!({"mode": mode, "user": caller.user, "roles": caller.roles, "revoked": revoked}),
        facts([
            ("mode", mode),
            ("user", cell(&caller.user)),
            ("roles", cell(&caller.roles.join(", "))),
            ("revoked", cell(&revoked.unwrap_or_default().join(", "))),
        ]),
    ))
}
