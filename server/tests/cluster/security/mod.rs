//! TLS, users and roles, through the binary. Mistakes that other stores have published are named where a
//! test guards against them.

mod certificates;
mod collections;
mod compat;
mod compat_program;
mod etcd;
mod exposure;
mod grants;
mod joining;
mod local_users;
mod logins;
mod lost_files;
mod messages;
mod methods;
mod names;
mod relays;
mod restores;
mod returning;
mod shard_map;
mod support;
mod tenants;
mod transactions;
mod upgrade;
