//! The default of `tracing.filter` for openraft.

/// Silences openraft, which logs routine events at every level, unless `filter` asks for it or for debugging.
pub(crate) fn without_openraft(filter: &str) -> String {
    let lower = filter.to_lowercase();
    match lower.split(',').any(|directive| {
        matches!(directive.trim(), "debug" | "trace" | "openraft")
            || directive.trim().starts_with("openraft=")
    }) {
        true => filter.to_owned(),
        false => format!("openraft=off,{filter}"),
    }
}
