//! No entry can harm a replica: its fields and its work are limited before it is proposed.

mod fields;
mod hosts;
