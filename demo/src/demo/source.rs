//! Where a trace comes from: the user's files, or the copy that the binary carries.

use std::path::{Path, PathBuf};

use ml::ZoneMap;
use ml::table::InputArgs;

use super::{DemoError, temporary_directory, write_file};
use crate::replay::{Trace, TraceLimits};

const BUNDLED_NAME: &str = "flights-nyc13";
const BUNDLED_TRACE: &[u8] = include_bytes!("../../../traces/flights-nyc13/trace.csv.zst");
const BUNDLED_ORIGINS: &[u8] = include_bytes!("../../../traces/flights-nyc13/origins.csv");
/// What hosts accept by default.
const LIMITS: TraceLimits = TraceLimits {
    key_bytes_max: 4 << 10,
    value_bytes_max: 1 << 20,
};

/// The files of a trace. `None` stands for that file of the bundled flights trace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Source {
    /// The accesses.
    pub trace: Option<PathBuf>,
    /// Where their origins are: CSV with `origin,lat,lon` or `origin,zone,region,lat,lon`.
    pub zones: Option<PathBuf>,
    /// How the user's files are read.
    pub input: InputArgs,
}

impl Source {
    /// The trace in a directory: `trace.csv.zst` or `trace.csv`, and `origins.csv` or `zones.csv`.
    pub fn in_directory(directory: &Path) -> Result<Self, DemoError> {
        let find = |names: [&'static str; 2]| {
            let mut paths = names.iter().map(|name| directory.join(name));
            let directory = directory.to_owned();
            paths
                .find(|path| path.is_file())
                .ok_or(DemoError::NotInDirectory { directory, names })
        };
        Ok(Self {
            trace: Some(find(["trace.csv.zst", "trace.csv"])?),
            input: InputArgs::default(),
            zones: Some(find(["origins.csv", "zones.csv"])?),
        })
    }

    /// The name that reports use: that of the trace's directory.
    pub(super) fn name(&self) -> String {
        let Some(path) = &self.trace else {
            return BUNDLED_NAME.to_owned();
        };
        let name = path.parent().and_then(Path::file_name);
        name.unwrap_or(path.as_os_str())
            .display()
            .to_string()
            .replace(char::is_control, " ")
    }

    pub(super) fn read(&self) -> Result<(Trace, ZoneMap), DemoError> {
        self.read_within(LIMITS)
    }

    /// The same, but shortens the values that hosts would refuse.
    pub(super) fn read_capped(&self) -> Result<(Trace, ZoneMap), DemoError> {
        let (mut trace, zones) = self.read_within(TraceLimits {
            value_bytes_max: u64::MAX,
            ..LIMITS
        })?;
        trace.cap_values(LIMITS.value_bytes_max as u32);
        Ok((trace, zones))
    }

    fn read_within(&self, limits: TraceLimits) -> Result<(Trace, ZoneMap), DemoError> {
        let options = self.input.options();
        let zones = match &self.zones {
            None => ZoneMap::of_origins(BUNDLED_ORIGINS)?,
            Some(path) => ZoneMap::open_with(path, &options)?,
        };
        let trace = match &self.trace {
            Some(path) => Trace::read_with(path, &zones, limits, &options)?,
            None => {
                let directory = temporary_directory()?;
                let path = directory.path().join(format!("{BUNDLED_NAME}.csv.zst"));
                write_file(&path, BUNDLED_TRACE)?;
                Trace::read(&path, &zones, limits)?
            }
        };
        Ok((trace, zones))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_source_is_the_bundled_trace() {
        let (trace, zones) = Source::default().read().unwrap();
        assert_eq!((trace.rows().len(), zones.zones().len()), (435_933, 12));
    }

    #[test]
    fn a_directory_needs_both_files_and_either_zone_format() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name, text| std::fs::write(directory.path().join(name), text).unwrap();
        let source = || Source::in_directory(directory.path());
        write(
            "trace.csv",
            "timestamp_ms,user_id,data_id,origin,op,size\n1,u,k,o,get,1\n",
        );
        let error = source().unwrap_err().to_string();
        assert!(
            error.ends_with("has neither origins.csv nor zones.csv"),
            "{error}"
        );
        write("zones.csv", "origin,zone,region,lat,lon\no,z,r,0,0\n");
        assert_eq!(source().unwrap().read().unwrap().1.zones(), ["z".into()]);
        write("origins.csv", "origin,lat,lon\no,0,0\n");
        assert_eq!(source().unwrap().read().unwrap().1.zones(), ["o".into()]);
    }
}
