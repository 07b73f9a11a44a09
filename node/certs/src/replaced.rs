//! The certificates that renewals have replaced. They stay valid for whoever has the key, so they are kept
//! in `NAME.replaced` beside `NAME.crt`, where a revocation finds them.

use std::path::Path;

use godwit_tls::{Certificate, Error, read_certificates};

use crate::authority::body;
use crate::output::write_certificates;

const EXTENSION: &str = "replaced";

/// The unexpired certificates of the same key that `file` held before `present`.
pub fn predecessors(file: &Path, present: &Certificate) -> Result<Vec<Certificate>, Error> {
    let key =
        |certificate: &Certificate| body(&certificate.der).map(|body| body.subject_public_key_info().clone());
    let mut earlier = replaced(file)?;
    earlier.retain(|found| found != present && key(found) == key(present));
    Ok(earlier)
}

/// Call this before `file` is overwritten. A missing or damaged file leaves nothing to keep.
pub(crate) fn keep(file: &Path) -> Result<(), Error> {
    let Ok(present) = read_certificates(file) else {
        return Ok(());
    };
    let kept = [present, replaced(file)?].concat();
    write_certificates(
        &file.with_extension(EXTENSION),
        kept.iter().map(|certificate| &certificate.der[..]),
    )
}

fn replaced(file: &Path) -> Result<Vec<Certificate>, Error> {
    let path = file.with_extension(EXTENSION);
    let mut found = if path.exists() {
        read_certificates(&path)?
    } else {
        Vec::new()
    };
    found.retain(|certificate| certificate.check_dates().is_ok());
    Ok(found)
}
