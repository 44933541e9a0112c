//! Decompresses an image archive as a stream. It accepts what `gzip -d`, `zstd -d` and `lz4 -d` accept.

use std::{
    io::{self, BufRead, BufReader, Cursor, ErrorKind, PipeWriter, Read, Write},
    process::{Command, Stdio},
};

use anyhow::{Context as _, ensure};

const LZ4_FRAME: u32 = 0x184d_2204;
const LZ4_LEGACY_FRAME: u32 = 0x184c_2102;
const LZ4_SKIPPABLE_FRAMES: std::ops::RangeInclusive<u32> = 0x184d_2a50..=0x184d_2a5f;
const LZ4_LEGACY_BLOCK_SIZE: usize = 8 << 20;
/// liblz4's `LZ4_COMPRESSBOUND`. In a legacy frame, a larger number is the magic number of the next frame.
const LZ4_LEGACY_COMPRESSED_MAX: usize = LZ4_LEGACY_BLOCK_SIZE + LZ4_LEGACY_BLOCK_SIZE / 255 + 16;

type Input = dyn BufRead + Send;

#[derive(Clone, Copy)]
enum Decoder {
    Linked(fn(&mut Input, &mut dyn Write) -> io::Result<()>),
    /// The program of the format's name. A library for these formats would lengthen the build.
    Program,
}

/// The first bytes of a file, the name of its format, and its decoder.
const FORMATS: [(&[u8], &str, Decoder); 6] = [
    (b"\x1f\x8b", "gzip", Decoder::Linked(gzip)),
    (b"\x28\xb5\x2f\xfd", "zstd", Decoder::Linked(|from, to| zstd::stream::copy_decode(from, to))),
    (&LZ4_FRAME.to_le_bytes(), "lz4", Decoder::Linked(lz4)),
    (&LZ4_LEGACY_FRAME.to_le_bytes(), "lz4", Decoder::Linked(lz4)),
    (b"\xfd7zXZ\0", "xz", Decoder::Program),
    (b"BZh", "bzip2", Decoder::Program),
];

/// An archive that may be compressed.
pub(crate) struct Compressed {
    input: Box<Input>,
    format: Option<(&'static str, Decoder)>,
}

impl Compressed {
    /// Recognizes the format by the first bytes, because a pipe has no file name.
    pub(crate) fn detect(mut archive: impl Read + Send + 'static) -> anyhow::Result<Self> {
        let mut start = Vec::new();
        archive.by_ref().take(8).read_to_end(&mut start)?;
        ensure!(!start.is_empty(), "it is empty");
        let format = FORMATS.iter().find(|(magic, ..)| start.starts_with(magic));
        Ok(Self {
            input: Box::new(BufReader::with_capacity(1 << 16, Cursor::new(start).chain(archive))),
            format: format.map(|&(_, name, decoder)| (name, decoder)),
        })
    }

    /// Writes the content to a pipe. If the pipe's reader closes it early, this succeeds: the reader knows why.
    pub(crate) fn decompress(mut self, mut to: PipeWriter) -> anyhow::Result<()> {
        match self.format {
            None => Ok(ignore_broken_pipe(io::copy(&mut self.input, &mut to).map(drop))?),
            Some((name, Decoder::Linked(decode))) => {
                ignore_broken_pipe(decode(&mut self.input, &mut to)).with_context(|| damaged(name))
            }
            Some((program, Decoder::Program)) => run(program, &mut self.input, to),
        }
    }
}

fn damaged(format: &str) -> String {
    format!("{format} cannot read it: it is damaged or incomplete")
}

fn ignore_broken_pipe(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

fn run(program: &str, from: &mut Input, to: PipeWriter) -> anyhow::Result<()> {
    let child = Command::new(program).arg("-dc").stdin(Stdio::piped()).stdout(to).stderr(Stdio::null()).spawn();
    let mut child = child.with_context(|| format!("it needs the program {program}"))?;
    let copied = io::copy(from, &mut child.stdin.take().context("no pipe")?);
    // A signal is the SIGPIPE after the reader has closed the pipe.
    ensure!(child.wait()?.code().is_none_or(|code| code == 0), damaged(program));
    Ok(ignore_broken_pipe(copied.map(drop))?)
}

/// Reads all members. Zeros may follow them: some `tar` programs pad their compressed output to whole blocks.
fn gzip(from: &mut Input, to: &mut dyn Write) -> io::Result<()> {
    while from.fill_buf()?.first().is_some_and(|&byte| byte != 0) {
        io::copy(&mut flate2::bufread::GzDecoder::new(&mut *from), to)?;
    }
    for byte in from.bytes() {
        if byte? != 0 {
            return Err(io::Error::other("other data follows the last member"));
        }
    }
    Ok(())
}

/// Reads all frames. lz4_flex's decoder stops after one, and does not skip a skippable frame.
fn lz4(from: &mut Input, to: &mut dyn Write) -> io::Result<()> {
    let mut next = next_number(from)?;
    while let Some(magic) = next {
        if magic == LZ4_LEGACY_FRAME {
            next = lz4_legacy_frame(from, to)?;
            continue;
        }
        if LZ4_SKIPPABLE_FRAMES.contains(&magic) {
            let size = next_number(from)?.ok_or(ErrorKind::UnexpectedEof)?;
            io::copy(&mut WithinFrame(from).take(size.into()), &mut io::sink())?;
        } else {
            let frame = Cursor::new(magic.to_le_bytes()).chain(WithinFrame(from));
            io::copy(&mut lz4_flex::frame::FrameDecoder::new(frame), to)?;
        }
        next = next_number(from)?;
    }
    Ok(())
}

/// Returns the magic number of the next frame. lz4_flex's frame decoder rejects a legacy block that has grown by
/// compression, as the compressed layers of an image do.
fn lz4_legacy_frame(from: &mut Input, to: &mut dyn Write) -> io::Result<Option<u32>> {
    let mut compressed = Vec::new();
    let mut block = vec![0; LZ4_LEGACY_BLOCK_SIZE];
    loop {
        match next_number(from)? {
            Some(size) if size as usize <= LZ4_LEGACY_COMPRESSED_MAX => compressed.resize(size as usize, 0),
            next => return Ok(next),
        }
        from.read_exact(&mut compressed)?;
        let size = lz4_flex::block::decompress_into(&compressed, &mut block).map_err(io::Error::other)?;
        to.write_all(&block[..size])?;
    }
}

/// A little-endian number, or `None` at the end of the file.
fn next_number(from: &mut Input) -> io::Result<Option<u32>> {
    if from.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes)?;
    Ok(Some(u32::from_le_bytes(bytes)))
}

/// Fails at the end of the file. lz4_flex takes an end between two blocks, even as `UnexpectedEof`, for a frame's end.
struct WithinFrame<'a>(&'a mut Input);

impl Read for WithinFrame<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if !buffer.is_empty() => Err(io::Error::other("the file ends within a frame")),
            size => Ok(size),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngCore as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const TEXT: &[u8] = b"the layers of an image, the layers of an image";
    const SKIPPABLE: &[u8] = b"\x50\x2a\x4d\x18\x02\0\0\0ab";

    fn gzipped(content: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    fn zstd_frame(content: &[u8], window_log: u32) -> Vec<u8> {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(window_log).unwrap();
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    fn lz4_frame(content: &[u8]) -> Vec<u8> {
        let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    fn lz4_legacy(content: &[u8]) -> Vec<u8> {
        let block = lz4_flex::block::compress(content);
        [&LZ4_LEGACY_FRAME.to_le_bytes()[..], &u32::try_from(block.len()).unwrap().to_le_bytes(), &block].concat()
    }

    fn decompress(file: &[u8]) -> anyhow::Result<Vec<u8>> {
        let archive = Compressed::detect(Cursor::new(file.to_vec()))?;
        let (mut from, to) = io::pipe()?;
        let decompressor = std::thread::spawn(move || archive.decompress(to));
        let mut content = Vec::new();
        from.read_to_end(&mut content)?;
        decompressor.join().unwrap().map(|()| content)
    }

    #[test]
    fn concatenated_members_and_frames_are_read() {
        let files = [
            [TEXT, TEXT].concat(),
            [gzipped(TEXT), gzipped(b""), gzipped(TEXT), vec![0; 512]].concat(),
            [zstd_frame(TEXT, 20), SKIPPABLE.to_vec(), zstd_frame(TEXT, 20)].concat(),
            [lz4_frame(TEXT), SKIPPABLE.to_vec(), lz4_frame(b""), lz4_legacy(TEXT)].concat(),
            [lz4_legacy(TEXT), lz4_frame(TEXT)].concat(),
            [lz4_legacy(TEXT), lz4_legacy(TEXT)].concat(),
        ];
        for file in files {
            assert_eq!(decompress(&file).unwrap(), [TEXT, TEXT].concat(), "{file:x?}");
        }
    }

    #[test]
    fn truncated_files_and_trailing_data_are_errors() {
        let files = [
            ("gzip", gzipped(TEXT)),
            ("zstd", zstd_frame(TEXT, 20)),
            ("lz4", lz4_frame(TEXT)),
            ("lz4", lz4_legacy(TEXT)),
        ];
        for (format, file) in files {
            for size in 5..file.len() {
                assert_eq!(decompress(&file[..size]).unwrap_err().to_string(), damaged(format), "{size} bytes");
            }
            for trailer in [&b"trailing data"[..], b"\0x"] {
                assert_eq!(decompress(&[&file, trailer].concat()).unwrap_err().to_string(), damaged(format));
            }
        }
        assert_eq!(decompress(b"").unwrap_err().to_string(), "it is empty");
    }

    #[test]
    fn a_zstd_window_may_have_128_mib_as_with_the_program() {
        assert_eq!(decompress(&zstd_frame(TEXT, 27)).unwrap(), TEXT);
        assert!(decompress(&zstd_frame(TEXT, 28)).is_err());
    }

    #[test]
    fn a_legacy_lz4_block_may_be_larger_than_its_content() {
        let mut content = vec![0; LZ4_LEGACY_BLOCK_SIZE];
        StdRng::seed_from_u64(1).fill_bytes(&mut content);
        assert!(decompress(&lz4_legacy(&content)).unwrap() == content);
    }

    #[test]
    fn a_reader_that_stops_early_does_not_make_the_archive_damaged() {
        for file in [TEXT.to_vec(), gzipped(TEXT), zstd_frame(TEXT, 20), lz4_frame(TEXT)] {
            let (_, to) = io::pipe().unwrap();
            Compressed::detect(Cursor::new(file)).unwrap().decompress(to).unwrap();
        }
    }
}
