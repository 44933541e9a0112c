//! `env.valueFrom.fileKeyRef`: a variable from a file of `NAME='value'` lines in one of the pod's volumes.

use std::{io, path::Path};

/// Bytes.
const MAX_SIZE: u64 = 1 << 20;

/// No message quotes the file, which may hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("the file is larger than {MAX_SIZE} bytes")]
    TooLarge,
    #[error("line {0} is not of the form NAME='value'")]
    Syntax(usize),
}

/// Returns `None` if the file or the key is missing, or the value is empty.
pub fn read(volume: &Path, path: &str, key: &str) -> Result<Option<String>, Error> {
    let bytes = match ::host::tree::read_file(volume, Path::new(path), MAX_SIZE + 1) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    if bytes.len() as u64 > MAX_SIZE {
        return Err(Error::TooLarge);
    }
    Ok(find(&String::from_utf8_lossy(&bytes), key)?.filter(|value| !value.is_empty()))
}

/// The first assignment counts, and what follows it is not read.
fn find(text: &str, key: &str) -> Result<Option<String>, Error> {
    const BLANK: [char; 2] = [' ', '\t'];
    let mut lines = text.trim_start_matches('\u{feff}').lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let line = line.trim_start_matches(BLANK);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let assignment = line.split_once('=').filter(|(name, _)| !name.is_empty() && !name.ends_with(BLANK));
        let (name, rest) = assignment.ok_or(Error::Syntax(number))?;
        let mut value = String::new();
        // As in a shell, a blank after `=` ends the value.
        if !rest.starts_with(BLANK) {
            let mut rest = rest.strip_prefix('\'').ok_or(Error::Syntax(number))?;
            let (last, after) = loop {
                if let Some(parts) = rest.split_once('\'') {
                    break parts;
                }
                value.extend([rest, "\n"]);
                rest = lines.next().ok_or(Error::Syntax(number))?.0;
            };
            value.push_str(last);
            if after.trim_start_matches(BLANK).chars().next().is_some_and(|next| next != '#') {
                return Err(Error::Syntax(number));
            }
        }
        if name == key {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_in_single_quotes() {
        let text = "# comment\r\n\n  A='1' # one\r\nB='x\nC=y\n'\nA='2'\nD= 'no'\nE='$A=\"b\"'\nF=bare\n";
        let value = |key| find(text, key).map_err(|error| error.to_string());
        for (key, expected) in [("A", "1"), ("B", "x\nC=y\n"), ("D", ""), ("E", "$A=\"b\"")] {
            assert_eq!(value(key), Ok(Some(expected.to_owned())));
        }
        assert_eq!(value("F").unwrap_err(), "line 10 is not of the form NAME='value'");
        for wrong in ["A", "='1'", "A ='1'", "A='1' 2", "A='1", "A=\"1\""] {
            assert!(matches!(find(wrong, "A"), Err(Error::Syntax(1))), "{wrong}");
        }
    }

    #[test]
    fn a_link_does_not_lead_out_of_the_volume() {
        let root = tempfile::tempdir().unwrap();
        let volume = root.path().join("volume");
        let outside = root.path().join("outside");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(&outside, "A='host'").unwrap();
        std::fs::write(volume.join("own"), "A='pod'").unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        assert_eq!(read(&volume, "own", "A").unwrap().as_deref(), Some("pod"));
        assert!(!matches!(read(&volume, "link", "A"), Ok(Some(_))));
    }
}
