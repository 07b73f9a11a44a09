//! Settings of the web console.

use serde::{Deserialize, Serialize};

/// The read-only web console.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsoleConfig {
    /// HTTP address of the web console. Port 0 takes a free one. Unset: disabled.
    pub listen: Option<String>,
    /// DNS names under which browsers may open the console, besides `localhost` and the names in
    /// `console.listen` and `advertise`. IP addresses always work.
    pub allowed_hosts: Vec<String>,
}
