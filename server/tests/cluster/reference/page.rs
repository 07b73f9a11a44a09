//! What the generators share: Markdown tables, source text, and the comparison with the committed page.

const NOTICE: &str = "<!-- Generated from the source by `make reference`. Do not edit. -->";

/// Compares a page with `text`, after rewriting it if `UPDATE_REFERENCE` is set.
pub(super) fn check(name: &str, text: &str) {
    let path = format!("../docs/reference/{name}");
    let generated = format!("{NOTICE}\n\n{}\n", text.trim());
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(&path, &generated).unwrap();
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    let difference = committed
        .lines()
        .zip(generated.lines())
        .find(|(old, new)| old != new);
    assert!(
        committed == generated,
        "{path} is out of date; run `make reference`\n{difference:#?}"
    );
}

/// A table followed by a blank line, or nothing if there are no rows.
pub(super) fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let escape = |cell: String| cell.replace('|', "\\|").replace('\n', " ");
    let rows: String = rows
        .map(|row| format!("| {} |\n", row.map(escape).join(" | ")))
        .collect();
    if rows.is_empty() {
        return rows;
    }
    format!("| {} |\n{}|\n{rows}\n", header.join(" | "), "|---".repeat(N))
}

/// The concatenated Rust files of a directory, without their unit tests.
pub(super) fn sources(directory: &str) -> String {
    let mut sources = String::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(path).unwrap();
            sources += text.split("\n#[cfg(test)]").next().unwrap();
        }
    }
    sources
}
