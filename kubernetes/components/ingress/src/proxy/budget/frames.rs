//! Finds the DATA frames in what a client sends.
//!
//! h2 reads ahead of every request's body, up to the stream's window, and does not tell how much it holds.

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_SIZE: usize = 9;
const DATA: u8 = 0;
/// The largest payload that a client may send.
pub const MAX_FRAME: u32 = 16 * 1024;
/// h2's own estimate of what a queued frame takes at least.
const MIN_FRAME_COST: usize = 256;

/// The memory that h2 holds for a DATA frame with this payload.
pub fn frame_cost(size: usize) -> usize {
    if size == 0 { 0 } else { size.max(MIN_FRAME_COST) }
}

/// The place in a connection's bytes.
pub enum Frames {
    /// So many bytes of the preface have come.
    Preface(usize),
    Header {
        header: [u8; HEADER_SIZE],
        filled: usize,
    },
    /// So many bytes of a payload are left.
    Payload(usize),
    Http1,
}

impl Frames {
    pub const START: Self = Self::Preface(0);
    const HEADER: Self = Self::Header { header: [0; HEADER_SIZE], filled: 0 };

    /// Moves through the data. Returns the cost of the DATA frames whose header ends in it.
    pub fn read(&mut self, mut data: &[u8]) -> usize {
        let mut cost = 0;
        while !data.is_empty() {
            let mut take = |most: usize| data.split_off(..most.min(data.len())).unwrap_or_default();
            match self {
                Self::Http1 => break,
                Self::Preface(matched) => {
                    let part = take(PREFACE.len() - *matched);
                    *self = match PREFACE[*matched..].strip_prefix(part) {
                        None => Self::Http1,
                        Some([]) => Self::HEADER,
                        Some(_) => Self::Preface(*matched + part.len()),
                    };
                }
                Self::Header { header, filled } => {
                    let part = take(HEADER_SIZE - *filled);
                    header[*filled..][..part.len()].copy_from_slice(part);
                    *filled += part.len();
                    if *filled == HEADER_SIZE {
                        let size = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
                        // h2 closes the connection at a frame that is larger than it has allowed.
                        cost += if header[3] == DATA && size <= MAX_FRAME as usize { frame_cost(size) } else { 0 };
                        *self = Self::Payload(size);
                    }
                }
                Self::Payload(left) => {
                    *left -= take(*left).len();
                    if *left == 0 {
                        *self = Self::HEADER;
                    }
                }
            }
        }
        cost
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn cost_in_parts(bytes: &[u8], part_size: usize) -> usize {
        let mut frames = Frames::START;
        bytes.chunks(part_size).map(|part| frames.read(part)).sum()
    }

    #[test]
    fn only_data_frames_count_however_the_bytes_are_split() {
        for seed in 0..50 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut bytes, mut expected) = (PREFACE.to_vec(), 0);
            for _ in 0..20 {
                let (size, cost) = [(0, 0), (1, 256), (300, 300), (16_384, 16_384)][random.random_range(0..4)];
                let kind = random.random_range(0..3);
                bytes.extend(&u32::to_be_bytes(size)[1..]);
                bytes.extend([kind, 0, 0, 0, 0, 1]);
                bytes.resize(bytes.len() + size as usize, 0);
                expected += if kind == DATA { cost } else { 0 };
            }
            for part_size in [1, 7, 9, 24, random.random_range(1..40_000)] {
                assert_eq!(cost_in_parts(&bytes, part_size), expected, "seed {seed}, parts of {part_size}");
            }
        }
    }

    #[test]
    fn http1_has_no_frames() {
        let request = [&b"POST / HTTP/1.1\r\nA: 12\r\n"[..], &[0, 1, 0, 0, 0, 0, 0, 0, 1].repeat(100)].concat();
        assert_eq!([1, 5, 1000].map(|part_size| cost_in_parts(&request, part_size)), [0; 3]);
    }
}
