//! DRBD's metadata for an image. It is in a file of its own, so that the image is a plain file system.
//!
//! A new pair need not copy the whole image. All zeros count as a version of the data with a fixed id, and the first
//! copy's bitmap marks what differs from it.

use std::{fmt::Write as _, fs, io, ops::Range, path::Path, process::Command};

use super::DiskState;
use crate::{
    image,
    program::{at, run, system_command},
};

/// DRBD's id for a disk that has never had data. It gets a full copy from any peer.
const JUST_CREATED: u64 = 4;
const ALL_ZEROS: u64 = 0x5255_4444_4552_0000;
/// The flags `MDF_CONSISTENT` and `MDF_WAS_UP_TO_DATE`.
const IS_UP_TO_DATE: u32 = 0x11;
/// The bytes that a word of the bitmap stands for: 64 bits of 4 KiB each.
const WORD_BYTES: u64 = 256 << 10;

/// `drbdmeta` writes the bitmap only for so much of an image, and leaves the rest unmarked without an error. The peer of
/// a larger original must begin with [`Content::Nothing`].
pub const MARKED_BYTES_MAX: u64 = 1 << 40;

/// What an image has when it gets its metadata.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// The data, in this file.
    Original(&'a Path),
    /// Only zeros, and its peer is an original that has never had another.
    Zeros,
    Nothing,
}

/// The size of the metadata for an image. It has a superblock, an activity log, and a bit for each 4 KiB.
pub fn size_for(image_bytes: u64) -> u64 {
    (image_bytes / (8 * 4096)).next_multiple_of(1 << 20) + (1 << 20)
}

fn drbdmeta(path: &Path, action: &str) -> Command {
    let mut command = system_command("drbdmeta");
    // Without --force it refuses a plain file.
    command.args(["--force", "-", "v08"]).arg(path).args(["flex-external", action]);
    command
}

/// Creates or replaces the metadata in one step. No resource may use it.
pub fn create(path: &Path, image_bytes: u64, content: Content) -> io::Result<()> {
    let new = path.with_extension("new");
    let dump = path.with_extension("dump");
    let written = if let Content::Original(image) = content { image::written_ranges(image)? } else { Vec::new() };
    fs::write(&dump, describe(image_bytes, content, &written)).map_err(at(&dump))?;
    // An interrupted call may have left it.
    let _ = fs::remove_file(&new);
    image::create(&new, size_for(image_bytes))?;
    run(drbdmeta(&new, "restore-md").arg(&dump))?;
    image::allocate(&new, 0)?;
    fs::remove_file(&dump).map_err(at(&dump))?;
    fs::rename(&new, path).map_err(at(path))?;
    atomic_file::sync_parent(path)
}

/// The metadata in the format of `drbdmeta dump-md`.
fn describe(image_bytes: u64, content: Content, written: &[Range<u64>]) -> String {
    let (current, bitmap, flags) = match content {
        // The lowest bit of an id is the role.
        Content::Original(_) => (rand::random::<u64>() & !1, ALL_ZEROS, IS_UP_TO_DATE),
        Content::Zeros => (ALL_ZEROS, 0, 0),
        Content::Nothing => (JUST_CREATED, 0, 0),
    };
    let mut text = format!(
        "version \"v08\";\nuuid {{ 0x{current:016X}; 0x{bitmap:016X}; 0x{none:016X}; 0x{none:016X}; flags 0x{flags:08X}; }}\n\
         la-size-sect {};\nbm-byte-per-bit 4096;\ndevice-uuid 0x{none:016X};\nla-peer-max-bio-size 0;\nal-stripes 1;\n\
         al-stripe-size-4k 8;\nbm {{\n",
        image_bytes / 512,
        none = 0,
    );
    for (count, word) in bitmap_runs(image_bytes, written) {
        writeln!(text, "{count} times 0x{word:016X};").expect("a string takes any text");
    }
    text + "}\n"
}

/// The bitmap as counts of equal words.
fn bitmap_runs(image_bytes: u64, written: &[Range<u64>]) -> Vec<(u64, u64)> {
    let mut runs = Vec::new();
    let mut done = 0;
    let mut extend_to = |end: u64, word: u64| {
        if end > done {
            runs.push((end - done, word));
            done = end;
        }
    };
    for range in written {
        extend_to(range.start / WORD_BYTES, 0);
        extend_to(range.end.div_ceil(WORD_BYTES), u64::MAX);
    }
    // drbdmeta writes it with direct I/O, and the disk's sectors may have 4 KiB.
    extend_to(image_bytes.div_ceil(WORD_BYTES).next_multiple_of(4096 / 8), 0);
    runs
}

/// What the metadata says about its image. No resource may use it.
pub fn disk_state(path: &Path) -> io::Result<DiskState> {
    apply_activity_log(path)?;
    match run(&mut drbdmeta(path, "dstate"))?.split('/').next() {
        Some("Consistent" | "UpToDate") => Ok(DiskState::UpToDate),
        Some("Outdated") => Ok(DiskState::Outdated),
        _ => Ok(DiskState::Inconsistent),
    }
}

/// Whether the peer was away and known to lack writes when the metadata was last written. No resource may use it.
pub fn was_ahead(path: &Path) -> io::Result<bool> {
    let printed = run(&mut drbdmeta(path, "get-gi"))?;
    match printed.split(':').collect::<Vec<_>>()[..] {
        // Four ids come first, and the flags consistent, up to date and primary.
        [_, bitmap_id, _, _, _, _, _, connected, _full_sync, peer_outdated, ..] => {
            Ok(connected == "0" && (peer_outdated == "1" || bitmap_id.contains(|digit| digit != '0')))
        }
        _ => Err(io::Error::other(format!("drbdmeta has printed {printed:?} for {}", path.display()))),
    }
}

/// Marks what may have been in flight at a crash as differing. DRBD refuses the metadata until this is done.
pub(super) fn apply_activity_log(path: &Path) -> io::Result<()> {
    run(&mut drbdmeta(path, "apply-al")).map(drop)
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn the_bitmap_marks_exactly_the_words_with_a_written_byte() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let bytes = random.random_range(1..=16) << 20;
            let mut ends: Vec<u64> =
                (0..2 * random.random_range(0..8)).map(|_| random.random_range(0..=bytes)).collect();
            ends.sort_unstable();
            let written: Vec<_> = ends.chunks(2).map(|pair| pair[0]..pair[1]).filter(|one| !one.is_empty()).collect();
            let runs = bitmap_runs(bytes, &written);
            let words: Vec<bool> =
                runs.into_iter().flat_map(|(count, word)| (0..count).map(move |_| word != 0)).collect();
            let has_data = |word: u64| {
                written.iter().any(|range| range.start < (word + 1) * WORD_BYTES && range.end > word * WORD_BYTES)
            };
            assert_eq!(words, Vec::from_iter((0..512).map(has_data)), "seed {seed}");
        }
    }
}
