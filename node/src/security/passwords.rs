//! Setting passwords, and logins that cost the host a bounded amount of work.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use placement::auth::Secret;
use ring::hmac;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::hashes::{HashScheme, matches};
use super::{Actor, Denied, Event, User, lock};
use crate::host::Host;

const PASSWORD_BYTES_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 256;
/// Each takes 19 MiB, and a core for some tens of milliseconds.
const HASHES_AT_ONCE: usize = 2;
const WAITING_MAX: usize = 1_024;
const FAILURE_WINDOW: Duration = Duration::from_secs(10);
const FAILURES_PER_USER_MAX: usize = 10;
const FAILURES_PER_SOURCE_MAX: usize = 50;
const VERIFIED_MAX: usize = 16_384;

/// A password that cannot be set.
#[derive(Debug, thiserror::Error)]
#[error("a password has 1 to {PASSWORD_BYTES_MAX} bytes")]
pub struct PasswordError;

pub(super) struct Passwords {
    hashing: Arc<Semaphore>,
    waiting: Semaphore,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    window_began: Duration,
    /// Whom each address has failed to log in as. The rate of hashing bounds it.
    failures: BTreeMap<Option<IpAddr>, Vec<User>>,
    /// By stored hash, a MAC of the password that matched it. Clients log in on each connection.
    verified: BTreeMap<String, hmac::Tag>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            hashing: Arc::new(Semaphore::new(HASHES_AT_ONCE)),
            waiting: Semaphore::new(WAITING_MAX),
            recent: Mutex::default(),
        }
    }
}

fn mac_key(stored: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, stored.0.as_bytes())
}

struct Attempt {
    source: Option<IpAddr>,
    claimed: User,
    stored: Option<Secret>,
    password: String,
}

pub(super) async fn hash_password(
    host: &Host,
    scheme: HashScheme,
    password: String,
) -> Result<Secret, PasswordError> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(PasswordError);
    }
    let permit = hashing_permit(host).await;
    host.blocking(move || (scheme.fitting(&password).hash(&password), permit).0)
        .await
        .ok_or(PasswordError)
}

pub(super) async fn log_in(
    host: &Host,
    from: &Actor,
    keyspace: Option<&str>,
    name: &str,
    password: &str,
) -> Result<User, Denied> {
    let (security, rights) = (host.security(), host.security().rights());
    rights.check_adopted()?;
    let known = rights
        .auth
        .realm(keyspace)
        .and_then(|realm| realm.users.get(name));
    let user = User {
        name: name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned(),
        keyspace: keyspace.map(str::to_owned),
        password_version: known.map(|known| known.password_version),
    };
    let attempt = Attempt {
        source: from.remote.map(|remote| remote.ip()),
        claimed: user.clone(),
        stored: known.and_then(|known| known.password.clone()),
        password: password.to_owned(),
    };
    let outcome = Box::pin(verify(host, attempt)).await;
    // An unknown name may be a password that was typed into the wrong field.
    let actor = known.map_or_else(|| from.clone(), |_| from.as_user(user.clone()));
    match &outcome {
        Ok(()) => security.record(Event::Login, &actor, "password", &"accepted"),
        Err(denied) => security.record(Event::LoginFailure, &actor, "password", denied),
    }
    outcome.map(|()| user)
}

async fn verify(host: &Host, attempt: Attempt) -> Result<(), Denied> {
    if let Some(outcome) = without_hashing(host, &attempt) {
        return outcome;
    }
    let _waiting = host
        .security()
        .passwords
        .waiting
        .try_acquire()
        .map_err(|_| Denied::Throttled)?;
    let (permit, host) = (hashing_permit(host).await, host.clone());
    // The job keeps the permit and counts the failure, even if the caller hangs up.
    host.clone()
        .blocking(move || {
            let _permit = permit;
            without_hashing(&host, &attempt).unwrap_or_else(|| by_hashing(&host, attempt))
        })
        .await
}

fn without_hashing(host: &Host, attempt: &Attempt) -> Option<Result<(), Denied>> {
    let recent = recent_logins(host);
    let failures = recent
        .failures
        .get(&attempt.source)
        .map_or(&[][..], Vec::as_slice);
    if failures.len() >= FAILURES_PER_SOURCE_MAX
        || failures.iter().filter(|user| **user == attempt.claimed).count() >= FAILURES_PER_USER_MAX
    {
        return Some(Err(Denied::Throttled));
    }
    let stored = attempt.stored.as_ref()?;
    let tag = recent.verified.get(&stored.0)?;
    hmac::verify(&mac_key(stored), attempt.password.as_bytes(), tag.as_ref())
        .ok()
        .map(Ok)
}

fn by_hashing(
    host: &Host,
    Attempt {
        source,
        claimed,
        stored,
        password,
    }: Attempt,
) -> Result<(), Denied> {
    if stored.is_none() {
        let usual = match claimed.keyspace {
            Some(_) => HashScheme::Bcrypt,
            None => HashScheme::Argon2,
        };
        std::hint::black_box(usual.hash(&password));
    }
    let matched = stored.filter(|stored| matches(stored, &password));
    let mut recent = recent_logins(host);
    let Some(stored) = matched else {
        recent.failures.entry(source).or_default().push(claimed);
        return Err(Denied::Password);
    };
    if recent.verified.len() >= VERIFIED_MAX {
        recent.verified.clear();
    }
    let tag = hmac::sign(&mac_key(&stored), password.as_bytes());
    recent.verified.insert(stored.0, tag);
    Ok(())
}

async fn hashing_permit(host: &Host) -> OwnedSemaphorePermit {
    host.security()
        .passwords
        .hashing
        .clone()
        .acquire_owned()
        .await
        .expect("it is never closed")
}

fn recent_logins(host: &Host) -> MutexGuard<'_, Recent> {
    let (mut recent, now) = (lock(&host.security().passwords.recent), host.uptime());
    if now >= recent.window_began + FAILURE_WINDOW {
        recent.window_began = now;
        recent.failures.clear();
    }
    recent
}
