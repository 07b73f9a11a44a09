//! etcd's database: the current pairs, leases, users and roles. Older versions are neither read nor written.

mod read;
mod schema;
mod write;

pub use read::Database;
pub use schema::{Auth, Contents, Role, User};
pub use write::{Outline, write};
