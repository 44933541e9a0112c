//! The lines of a CRI log file.

/// One line of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub time: &'a str,
    pub stream: Stream,
    /// What the container wrote, with its newline if it had one.
    pub text: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

impl<'a> Line<'a> {
    /// Parses a line that includes its newline.
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let mut parts = line.splitn(4, |byte| *byte == b' ');
        let time = std::str::from_utf8(parts.next()?).ok()?;
        let stream = match parts.next()? {
            b"stdout" => Stream::Stdout,
            b"stderr" => Stream::Stderr,
            _ => return None,
        };
        // More tags may follow the first after a colon.
        let is_partial = parts.next()?.split(|byte| *byte == b':').next() == Some(b"P");
        let text = parts.next()?;
        Some(Self { time, stream, text: if is_partial { text.strip_suffix(b"\n").unwrap_or(text) } else { text } })
    }

    /// The time with all nine digits of its nanoseconds, as `kubectl logs --timestamps` shows it.
    pub fn full_time(&self) -> String {
        let zone = self.time.rfind(['Z', '+', '-']).filter(|at| *at > 10).unwrap_or(self.time.len());
        let (moment, zone) = self.time.split_at(zone);
        let (seconds, fraction) = moment.split_once('.').unwrap_or((moment, ""));
        format!("{seconds}.{fraction:0<9}{zone}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_and_partial_lines_are_parsed() {
        let line = Line::parse(b"2026-01-02T03:04:05.12Z stdout F a b\n").unwrap();
        assert_eq!((line.stream, line.text), (Stream::Stdout, &b"a b\n"[..]));
        assert_eq!(line.full_time(), "2026-01-02T03:04:05.120000000Z");
        let part = Line::parse(b"2026-01-02T03:04:05+01:00 stderr P:x half\n").unwrap();
        assert_eq!((part.text, part.full_time().as_str()), (&b"half"[..], "2026-01-02T03:04:05.000000000+01:00"));
        assert_eq!(Line::parse(b"2026-01-02T03:04:05Z stdout F \n").unwrap().text, b"\n");
        assert!(Line::parse(b"panic: x\n").is_none());
    }
}
