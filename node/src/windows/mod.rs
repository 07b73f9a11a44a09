//! The archive of the windows of access counts that have ended, and its copies between hosts.

mod archive;
mod clearing;
mod lacking_windows;

pub(crate) use archive::Windows;
