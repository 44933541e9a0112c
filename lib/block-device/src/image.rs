//! Preallocated files.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
};

use rustix::{
    fs::{FallocateFlags, SeekFrom, fallocate, seek},
    io::Errno,
};

use crate::program::at;

/// Creates a file of zeros that takes no space yet.
pub fn create(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))?;
    file.set_len(bytes).map_err(at(path))
}

/// The bytes that the file takes on its disk.
pub fn allocated(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path).map_err(at(path))?.blocks() * 512)
}

/// The bytes that [`allocate`] would take from the disk.
pub fn shortfall(path: &Path, bytes: u64) -> io::Result<u64> {
    let found = fs::metadata(path).map_err(at(path))?;
    Ok(bytes.max(found.len()).saturating_sub(found.blocks() * 512))
}

/// Extends the file to at least `bytes`, and fills its holes, which a discard leaves. It may be in use meanwhile.
pub fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path).map_err(at(path))?;
    let bytes = bytes.max(file.metadata().map_err(at(path))?.len());
    fallocate(&file, FallocateFlags::empty(), 0, bytes).map_err(at(path))?;
    file.sync_all().map_err(at(path))
}

/// Makes all writes to the file durable.
pub fn flush(path: &Path) -> io::Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(at(path))
}

/// The ranges outside of which the file has only zeros, in order.
pub fn written_ranges(path: &Path) -> io::Result<Vec<Range<u64>>> {
    let file = File::open(path).map_err(at(path))?;
    let mut ranges: Vec<Range<u64>> = Vec::new();
    loop {
        let start = match seek(&file, SeekFrom::Data(ranges.last().map_or(0, |last| last.end))) {
            Err(Errno::NXIO) => return Ok(ranges),
            found => found.map_err(at(path))?,
        };
        ranges.push(start..seek(&file, SeekFrom::Hole(start)).map_err(at(path))?);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn an_image_takes_its_whole_size_and_never_shrinks() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("image");
        create(&path, 8 * MIB).unwrap();
        assert!(create(&path, MIB).is_err());
        assert_eq!(shortfall(&path, MIB).unwrap(), 8 * MIB);
        allocate(&path, MIB).unwrap();
        assert_eq!((fs::metadata(&path).unwrap().len(), shortfall(&path, MIB).unwrap()), (8 * MIB, 0));
        allocate(&path, 9 * MIB).unwrap();
        assert!(allocated(&path).unwrap() >= 9 * MIB);
    }

    #[test]
    fn every_written_byte_is_in_a_range() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("image");
        create(&path, 8 * MIB).unwrap();
        allocate(&path, 0).unwrap();
        let offsets = [0, 3 * MIB + 17, 8 * MIB - 1];
        let file = File::options().write(true).open(&path).unwrap();
        offsets.iter().for_each(|offset| file.write_all_at(b"x", *offset).unwrap());
        let ranges = written_ranges(&path).unwrap();
        assert!(offsets.iter().all(|offset| ranges.iter().any(|range| range.contains(offset))), "{ranges:?}");
    }
}
