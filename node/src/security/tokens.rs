//! Tokens: a user and an expiry under an HMAC. They hold no rights, which are looked up for each request.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use placement::auth::Secret;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::{Denied, Rights, User};
use crate::host::Host;

#[derive(Serialize, Deserialize)]
struct Claims {
    user: User,
    expires_ms: u64,
}

/// From the operating system: the host's own generator is seeded, and not fit for secrets.
pub(super) fn random_bytes() -> [u8; 32] {
    ring::rand::generate(&ring::rand::SystemRandom::new())
        .expect("the system has randomness")
        .expose()
}

pub(super) fn fresh_key() -> Secret {
    Secret(BASE64.encode(random_bytes()))
}

fn key(rights: &Rights) -> Option<hmac::Key> {
    let secret = &rights.auth.token_key.0;
    (!secret.is_empty()).then(|| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()))
}

fn claims(rights: &Rights, token: &str) -> Option<Claims> {
    let (body, tag) = token.split_once('.')?;
    hmac::verify(&key(rights)?, body.as_bytes(), &BASE64.decode(tag).ok()?).ok()?;
    serde_json::from_slice(&BASE64.decode(body).ok()?).ok()
}

pub(super) fn issue_token(host: &Host, user: User) -> Result<(String, u64), Denied> {
    let expires_ms = host.now_ms() + host.config().security.token_ttl_ms;
    let body = BASE64.encode(serde_json::to_vec(&Claims { user, expires_ms }).map_err(|_| Denied::Token)?);
    let tag = hmac::sign(
        &key(&host.security().rights()).ok_or(Denied::Token)?,
        body.as_bytes(),
    );
    Ok((format!("{body}.{}", BASE64.encode(tag)), expires_ms))
}

pub(super) fn verify_token(host: &Host, token: &str, keyspace: Option<&str>) -> Result<User, Denied> {
    let rights = host.security().rights();
    rights.check_adopted()?;
    let Claims { user, expires_ms } = claims(&rights, token).ok_or(Denied::Token)?;
    let is_valid = host.now_ms() < expires_ms
        && user.keyspace.as_deref() == keyspace
        && matches!(rights.of_user(&user, keyspace), Ok(_) | Err(Denied::Stale));
    is_valid.then_some(user).ok_or(Denied::Token)
}
