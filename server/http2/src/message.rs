//! gRPC's messages in a body: each stands after a prefix, which is a byte of flags and its length in four bytes.
//! Source: gRPC, `PROTOCOL-HTTP2.md` (Length-Prefixed-Message).

use bytes::Bytes;

pub const PREFIX_BYTES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    /// 0: the message is there as it is; 1: it is compressed.
    pub flag: u8,
    /// Of the message.
    pub length: usize,
}

impl Prefix {
    /// None while not all of it is there.
    pub fn read(bytes: &[u8]) -> Option<Prefix> {
        let [flag, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
        Some(Prefix { flag, length: u32::from_be_bytes(length) as usize })
    }

    /// That of a plain message. None where it is longer than a prefix can say.
    pub fn bytes_of(length: usize) -> Option<[u8; PREFIX_BYTES]> {
        let [a, b, c, d] = u32::try_from(length).ok()?.to_be_bytes();
        Some([0, a, b, c, d])
    }
}

/// The plain message that these bytes are, if they are one and no more.
pub fn whole(bytes: &Bytes) -> Option<Bytes> {
    let Prefix { flag: 0, length } = Prefix::read(bytes)? else { return None };
    (length == bytes.len() - PREFIX_BYTES).then(|| bytes.slice(PREFIX_BYTES..))
}

/// Finds the messages of a body that others read.
#[derive(Debug, Default)]
pub struct Messages {
    prefix: [u8; PREFIX_BYTES],
    /// Bytes of the prefix that have come.
    come: usize,
    left: usize,
}

impl Messages {
    /// Tells the length of each message whose prefix is complete with these bytes.
    pub fn follow(&mut self, mut bytes: &[u8], mut begins: impl FnMut(usize)) {
        while !bytes.is_empty() {
            if self.left > 0 {
                let passed = self.left.min(bytes.len());
                self.left -= passed;
                bytes = &bytes[passed..];
                continue;
            }
            let taken = (PREFIX_BYTES - self.come).min(bytes.len());
            self.prefix[self.come..self.come + taken].copy_from_slice(&bytes[..taken]);
            self.come += taken;
            bytes = &bytes[taken..];
            if let Some(Prefix { length, .. }) = Prefix::read(&self.prefix[..self.come]) {
                self.come = 0;
                self.left = length;
                begins(length);
            }
        }
    }

    /// Bytes that the message still has.
    pub fn left(&self) -> usize {
        self.left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_and_no_more_is_whole() {
        let sent = Bytes::from([&Prefix::bytes_of(100).unwrap()[..], &[7; 100]].concat());
        assert_eq!(whole(&sent).unwrap(), [7; 100][..]);
        for other in [sent.slice(..99), sent.slice(..3), [&sent[..], &[0]].concat().into(), vec![1, 0, 0, 0, 0].into()]
        {
            assert_eq!(whole(&other), None);
        }
    }

    #[test]
    fn messages_are_found_however_the_body_is_cut() {
        let body: Vec<u8> = [&[0, 0, 0, 0, 3][..], b"abc", &[0, 0, 0, 0, 0], &[0, 0, 0, 0, 1], b"d"].concat();
        for part in 1..=body.len() {
            let mut messages = Messages::default();
            let mut lengths = Vec::new();
            body.chunks(part).for_each(|data| messages.follow(data, |length| lengths.push(length)));
            assert_eq!((lengths, messages.left()), (vec![3, 0, 1], 0), "in parts of {part}");
        }
    }
}
