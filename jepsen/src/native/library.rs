//! Compiles the fault library, whose source is embedded in this program.

use std::path::{Path, PathBuf};

use godwit_testnet::{Artifact, compile};

const FAULTS_SOURCE: &str = include_str!("../../native/faults.c");

/// Compiles `native/faults.c`, the library for `LD_PRELOAD`, into `folder`, which is made if it is missing.
///
/// # Errors
/// When there is no C compiler, or it refuses the source: its complaints are in the error.
pub fn compile_faults(folder: &Path) -> anyhow::Result<PathBuf> {
    compile(FAULTS_SOURCE, "faults", Artifact::Library, folder)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::native::testing::Folder;

    #[test]
    fn a_source_that_is_wrong_is_refused_with_the_compilers_words() {
        let folder = Folder::new();
        let refused = compile(
            "int main(void) { return nothing; }",
            "wrong",
            Artifact::Program,
            folder.path(),
        );
        let words = format!("{:#}", refused.expect_err("compiled"));
        assert!(words.contains("nothing"), "{words}");
    }

    #[test]
    fn both_tools_compile() {
        let folder = Folder::new();
        let faults = compile_faults(folder.path()).expect("compile");
        let switch = godwit_testnet::compile_switch(folder.path()).expect("compile");
        assert!(faults.is_file() && switch.is_file());
    }
}
