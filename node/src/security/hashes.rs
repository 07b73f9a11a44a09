//! Password hashes: Argon2id, and bcrypt for the users of keyspaces, whose hashes come from etcd and go back to it.

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use placement::auth::Secret;

use super::tokens::random_bytes;

/// etcd's default.
const BCRYPT_COST: u32 = 10;
/// Each step doubles the work. Logins of all keyspaces share a few threads.
pub const BCRYPT_COST_MAX: u32 = 14;
/// bcrypt ignores what follows 72 bytes, of which one marks the end.
const BCRYPT_PASSWORD_BYTES_MAX: usize = 71;
const ARGON2_PREFIX: &str = "$argon2id$v=19$m=19456,t=2,p=1$";

/// A way to hash passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the algorithms' names")]
pub enum HashScheme {
    Argon2,
    Bcrypt,
}

impl HashScheme {
    /// `None` for a hash that matches no password. An imported one must not choose the cost of a login freely.
    pub fn of(hash: &Secret) -> Option<Self> {
        match hash.0.parse::<bcrypt::HashParts>() {
            Ok(parts) => (parts.get_cost() <= BCRYPT_COST_MAX).then_some(Self::Bcrypt),
            Err(_) => hash.0.starts_with(ARGON2_PREFIX).then_some(Self::Argon2),
        }
    }

    /// This scheme, unless it would ignore part of the password.
    pub(super) fn fitting(self, password: &str) -> Self {
        if password.len() <= BCRYPT_PASSWORD_BYTES_MAX {
            self
        } else {
            Self::Argon2
        }
    }

    pub(super) fn hash(self, password: &str) -> Option<Secret> {
        let salt: [u8; 16] = *random_bytes().first_chunk()?;
        Some(Secret(match self {
            Self::Argon2 => Argon2::default()
                .hash_password_with_salt(password.as_bytes(), &salt)
                .ok()?
                .to_string(),
            Self::Bcrypt => bcrypt::hash_with_salt(password, BCRYPT_COST, salt)
                .ok()?
                .format_for_version(bcrypt::Version::TwoA),
        }))
    }
}

/// etcd stores the hash of an empty password, but here nobody logs in without one.
pub(super) fn matches(hash: &Secret, password: &str) -> bool {
    let is_equal = HashScheme::of(hash).is_some_and(|scheme| match scheme {
        HashScheme::Argon2 => Argon2::default()
            .verify_password(password.as_bytes(), hash.0.as_str())
            .is_ok(),
        HashScheme::Bcrypt => bcrypt::verify(password, &hash.0).unwrap_or(false),
    });
    is_equal && !password.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_byte_of_a_password_counts() {
        for (bytes, scheme) in [(71, HashScheme::Bcrypt), (72, HashScheme::Argon2)] {
            let password = "p".repeat(bytes);
            let hash = HashScheme::Bcrypt.fitting(&password).hash(&password).unwrap();
            assert_eq!(HashScheme::of(&hash), Some(scheme));
            assert!(matches(&hash, &password) && !matches(&hash, &format!("{password}p")));
        }
    }

    #[test]
    fn a_costly_hash_is_never_computed() {
        let of_etcd = "$2a$04$3R5HSVwFyIsQKm2Rda8ww.yxXoeqeBChPYYfB.nZ4ZfFFQMm1/Yse";
        assert!(matches(&Secret(of_etcd.to_owned()), "sesame"));
        for costly in [
            of_etcd.replace("$04$", "$31$"),
            ARGON2_PREFIX.replace("t=2", "t=2000000"),
        ] {
            assert_eq!(HashScheme::of(&Secret(costly)), None);
        }
    }
}
