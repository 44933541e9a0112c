//! `--log-rotation-config-json`: the settings of lumberjack, which etcd rotates its log with.

use std::{fs, io, path::Path};

use host::log_file::{self, Log};
use serde::Deserialize;

use super::{LoggingError, outputs::file_error};

const DEFAULT_MEGABYTES: u64 = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Rotation {
    maxsize: u64,
    maxage: u64,
    maxbackups: usize,
    localtime: bool,
    compress: bool,
}

pub fn parse(json: &str) -> Result<log_file::Rotation, LoggingError> {
    let given: Rotation = serde_json::from_str(json).map_err(|error| match error.classify() {
        serde_json::error::Category::Data => LoggingError::RotationType(error.to_string()),
        _ => LoggingError::RotationSyntax(error.to_string()),
    })?;
    Ok(log_file::Rotation {
        megabytes: if given.maxsize == 0 { DEFAULT_MEGABYTES } else { given.maxsize },
        files: given.maxbackups,
        days: given.maxage,
        is_compressed: given.compress,
        is_local_time: given.localtime,
    })
}

/// Like lumberjack, it creates missing directories.
pub fn open(path: &str, rotation: log_file::Rotation) -> io::Result<Log> {
    fs::create_dir_all(atomic_file::parent(Path::new(path)))?;
    Log::open(Path::new(path), atomic_file::DEFAULT_MODE, rotation).map_err(|error| file_error(path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_are_etcds() {
        let default = log_file::Rotation { megabytes: 100, ..log_file::Rotation::default() };
        assert_eq!(parse("{}"), Ok(default));
        assert_eq!(
            parse(r#"{"maxsize": 0, "localtime": true}"#),
            Ok(log_file::Rotation { is_local_time: true, ..default })
        );
        assert_eq!(
            parse(r#"{"maxsize": 1, "maxage": 2, "maxbackups": 3, "compress": true}"#),
            Ok(log_file::Rotation { megabytes: 1, days: 2, files: 3, is_compressed: true, is_local_time: false })
        );
        assert!(matches!(parse("{"), Err(LoggingError::RotationSyntax(_))));
        assert!(matches!(parse(r#"{"maxsize": true}"#), Err(LoggingError::RotationType(_))));
    }

    #[test]
    fn the_directory_of_the_log_is_created() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("logs/etcd.log");
        open(path.to_str().unwrap(), parse("{}").unwrap()).unwrap();
        assert!(path.is_file());
    }
}
