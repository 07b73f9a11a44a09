//! Hosts named by address, in every argument whose value is called `HOST`.
//!
//! Parsed arguments hold ids, and only the cluster can map an address to an id. So a command line with
//! addresses is parsed twice: once to collect them, and again after they have been looked up.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clap::{Arg, Command};

use super::root::parse_address;

/// The addresses that parsing has met, with their ids; 0 until looked up.
#[derive(Clone, Default)]
pub(crate) struct HostNames(Arc<Mutex<BTreeMap<String, u64>>>);

impl HostNames {
    /// Makes the command and all below it accept addresses.
    pub(crate) fn accept_in(&self, command: Command) -> Command {
        command
            .mut_args(|arg| self.accept(arg))
            .mut_subcommands(|child| self.accept_in(child))
    }

    pub(crate) fn ids(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn accept(&self, arg: Arg) -> Arg {
        let name = arg.get_value_names().and_then(<[_]>::first);
        if !name.is_some_and(|name| matches!(name.as_str(), "HOST" | "HOST,HOST")) {
            return arg;
        }
        let names = self.clone();
        arg.value_parser(move |text: &str| names.parse(text))
    }

    fn parse(&self, text: &str) -> Result<u64, &'static str> {
        // Logs write host 3 as h3.
        if let Ok(id) = text.strip_prefix('h').unwrap_or(text).parse() {
            return Ok(id);
        }
        let address = parse_address(text).map_err(|_| "expected a host id, or an address as host:port")?;
        Ok(*self.ids().entry(address).or_default())
    }
}
