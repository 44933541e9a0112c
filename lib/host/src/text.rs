//! Text as people save it: UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

/// The size limit of a file with settings. Parsing takes several times as much memory.
pub const MAX_MEBIBYTES: u64 = 10;

/// Why a text file cannot be read. The caller adds the path.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is not text in UTF-8, or in UTF-16 with a byte order mark")]
    Encoding,
    #[error("the file is larger than {0} MiB")]
    TooLarge(u64),
}

/// The text without its byte order mark. A NUL is refused, because UTF-16 without a mark is often valid UTF-8.
pub fn decode(bytes: &[u8]) -> Option<String> {
    // A byte order mark overrides the encoding that is named here.
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed && !text.contains('\0')).then(|| text.into_owned())
}

/// Reads a file of up to [`MAX_MEBIBYTES`] and [`decode`]s it.
pub fn read(path: &Path) -> Result<String, ReadError> {
    read_up_to(path, MAX_MEBIBYTES)
}

/// Like [`read`], with another size limit. The limit also ends the read of a device or a pipe.
pub fn read_up_to(path: &Path, mebibytes: u64) -> Result<String, ReadError> {
    let limit = mebibytes << 20;
    let mut bytes = Vec::new();
    if File::open(path)?.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        return Err(ReadError::TooLarge(mebibytes));
    }
    decode(&bytes).ok_or(ReadError::Encoding)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        for text in ["", "a: b\r\n", "sésame 🔑"] {
            let marked = format!("\u{feff}{text}");
            for bytes in
                [text.into(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into()]
            {
                assert_eq!(decode(&bytes).as_deref(), Some(text), "{bytes:?}");
            }
        }
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert!(matches!(read(Path::new("/dev/zero")), Err(ReadError::TooLarge(MAX_MEBIBYTES))));
    }

    #[test]
    fn other_bytes_are_refused() {
        let unmarked = utf16("a: b", u16::to_le_bytes);
        let latin1 = b"s\xe9same";
        let odd_length = b"\xff\xfea";
        let lone_surrogate = b"\xff\xfe\x00\xd8";
        for bytes in [&unmarked[..], latin1, odd_length, lone_surrogate] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }
}
