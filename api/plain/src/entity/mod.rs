//! The calls on entities. The SDK finds an entity and follows its moves.

pub(crate) mod changes;
pub(crate) mod collection;
pub(crate) mod keys;
pub(crate) mod manage;
pub(crate) mod txn;
pub(crate) mod watch;
