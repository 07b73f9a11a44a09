//! A model of read leases.
