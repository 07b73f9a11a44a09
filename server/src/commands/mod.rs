//! The verbs, each in a folder with its `flags` and its code. Most ask a running cluster, over the SDK; [`partition`],
//! [`plan`] and a part of [`model`] read files alone.
//!
//! A verb makes its calls and prints one answer to the writer that the caller hands in: lines and tables for people, or
//! with `--json` one JSON document, whose field names are an interface and only grow. An id that can exceed 2^53 is
//! repeated as a string, in a field with the suffix `_text`, since many readers round it. What went wrong is returned as a
//! [`VerbError`](crate::VerbError), not printed here. Words and layout are apart from the calls: `listing`, `pairs` and
//! `documents` take what was answered and nothing else.

pub mod about;
pub mod admin;
pub mod backup;
pub mod collection;
pub mod demo;
pub mod dev;
pub mod elect;
pub mod init;
pub mod keyspace;
pub mod kv;
pub mod lock;
pub mod model;
pub mod partition;
pub mod plan;
pub mod security;
pub mod serve;
pub mod top;
