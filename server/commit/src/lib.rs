//! The commit that `godwit --version` names.
//!
//! This is a macro rather than a build script, because a build script that runs again recompiles its whole
//! package and all dependents. With a macro, a new commit recompiles only the binary's `main.rs`.

mod checkout;

use std::path::Path;

use proc_macro::TokenStream;

use checkout::Checkout;

/// Replaced by `git archive`; see `.gitattributes`.
const ARCHIVED_COMMIT: &str = "$Format:%H$";

/// Expands to a `&'static str` such as `0.2.0 (0123456789ab)`, or `0.2.0 (unknown commit)`.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let checkout = Checkout::open(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    let commit = checkout::abbreviate(ARCHIVED_COMMIT).or_else(|| checkout.as_ref()?.commit());
    let commit = commit.as_deref().unwrap_or("unknown commit");
    let version = format!("{} ({commit})", env!("CARGO_PKG_VERSION"));
    // Cargo recompiles the caller when an included file changes. Unused constants do not reach the binary.
    let includes: String = checkout
        .iter()
        .flat_map(Checkout::head_files)
        .filter_map(|file| Some(format!("const _: &[u8] = include_bytes!({:?});", file.to_str()?)))
        .collect();
    let block = format!("{{ {includes} {version:?} }}");
    block.parse().expect("a block of constants and a literal")
}
