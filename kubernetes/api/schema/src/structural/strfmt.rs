//! The string formats of OpenAPI schemas (`kube-openapi/pkg/validation/strfmt`).

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use regex::Regex;

use crate::{formats, ip};

/// Like Go's decoder, this one accepts non-zero trailing bits.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// A validator for one string format.
#[derive(Clone, Copy, Debug)]
pub struct Format(fn(&str) -> bool);

impl Format {
    /// Looks up a format by its name without dashes. Returns `None` for unknown formats, which are not validated.
    pub fn named(name: &str) -> Option<Format> {
        Some(Format(match name {
            "datetime" => date_time,
            "date" => date,
            "duration" => |text| parse_duration_format(text).is_some(),
            "uri" => |text| go_url::validate_request_uri(text).is_ok(),
            "email" => email,
            "hostname" => hostname,
            "ipv4" => |text| text.contains('.') && ip::parse(text).is_some(),
            "ipv6" => |text| text.contains(':') && text.parse::<Ipv6Addr>().is_ok(),
            "cidr" => |text| ip::parse_cidr(text).is_some(),
            "mac" => mac,
            "uuid" => |text| uuid(text, None),
            "uuid3" => |text| uuid(text, Some('3')),
            "uuid4" => |text| uuid(text, Some('4')),
            "uuid5" => |text| uuid(text, Some('5')),
            "isbn" => |text| isbn10(text) || isbn13(text),
            "isbn10" => isbn10,
            "isbn13" => isbn13,
            "creditcard" => credit_card,
            "ssn" => |text| PATTERNS.ssn.is_match(text),
            "hexcolor" => |text| PATTERNS.hex_color.is_match(text),
            "rgbcolor" => |text| PATTERNS.rgb_color.is_match(text),
            "byte" => |text| !text.is_empty() && BASE64.decode(text).is_ok(),
            "password" => |_| true,
            "bsonobjectid" => |text| text.len() == 24 && text.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "k8sshortname" => |text| formats::dns_label(text).is_empty(),
            "k8slongname" => |text| formats::dns_subdomain(text).is_empty(),
            _ => return None,
        }))
    }

    pub fn fits(self, text: &str) -> bool {
        (self.0)(text)
    }
}

struct Patterns {
    time: Regex,
    amount: Regex,
    host: Regex,
    ssn: Regex,
    hex_color: Regex,
    rgb_color: Regex,
    card: Regex,
}

static PATTERNS: LazyLock<Patterns> = LazyLock::new(|| {
    let regex = |pattern: &str| Regex::new(pattern).expect("the pattern is valid");
    let part = "(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])";
    Patterns {
        time: regex(r"^([0-9]{2}):([0-9]{2}):([0-9]{2})(.[0-9]+)?(z|[+-][0-9]{2}:[0-9]{2})$"),
        amount: regex(r"([0-9]+)\s*([A-Za-zµ]+)"),
        host: regex(
            r"^([a-zA-Z0-9\p{S}\p{L}]((-?[a-zA-Z0-9\p{S}\p{L}]{0,62})?)|([a-zA-Z0-9\p{S}\p{L}](([a-zA-Z0-9-\p{S}\p{L}]{0,61}[a-zA-Z0-9\p{S}\p{L}])?)(\.)){1,}([a-zA-Z\p{L}]){2,63})$",
        ),
        ssn: regex(r"^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$"),
        hex_color: regex("^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$"),
        rgb_color: regex(&format!(r"^rgb\(\s*{part}\s*,\s*{part}\s*,\s*{part}\s*\)$")),
        card: regex(
            "^(4[0-9]{12}([0-9]{3})?|5[1-5][0-9]{14}|6(011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}|3(0[0-5]|[68][0-9])[0-9]{11}|(2131|1800|35[0-9]{3})[0-9]{11})$",
        ),
    }
});

fn date(text: &str) -> bool {
    let day = time::macros::format_description!("[year]-[month]-[day]");
    !text.starts_with(['+', '-']) && time::Date::parse(text, day).is_ok()
}

fn date_time(text: &str) -> bool {
    let text = text.to_lowercase();
    let mut parts = text.split('t');
    let Some((day, clock)) = parts.next().zip(parts.next()) else { return false };
    date(day)
        && PATTERNS.time.captures(clock).is_some_and(|part| &part[1] <= "23" && &part[2] <= "59" && &part[3] <= "59")
}

/// Parses the `duration` format into nanoseconds: a Go duration, or numbers with units anywhere, as in `2 days 1h`.
pub fn parse_duration_format(text: &str) -> Option<i64> {
    const SECOND: i64 = 1_000_000_000;
    // The last name of each unit matches as a prefix, so `hours` is accepted.
    let units: [(&[&str], i64); 8] = [
        (&["ns", "nano"], 1),
        (&["us", "µs", "micro"], 1000),
        (&["ms", "milli"], SECOND / 1000),
        (&["s", "sec"], SECOND),
        (&["m", "min"], 60 * SECOND),
        (&["h", "hr", "hour"], 3600 * SECOND),
        (&["d", "day"], 86_400 * SECOND),
        (&["w", "wk", "week"], 604_800 * SECOND),
    ];
    crate::time::parse_duration(text).or_else(|| {
        let parts = PATTERNS.amount.captures_iter(text).filter_map(|part| {
            let word = part[2].to_lowercase();
            let is_it = |names: &[&str]| names.contains(&word.as_str()) || word.starts_with(names[names.len() - 1]);
            let (_, nanos) = units.iter().find(|(names, _)| is_it(names))?;
            Some(part[1].parse::<i64>().ok()?.wrapping_mul(*nanos))
        });
        parts.reduce(i64::wrapping_add)
    })
}

/// Accepts `a@b.c`, `a@b.c (Name)` and `Name <a@b.c>`.
fn email(text: &str) -> bool {
    let text = text.trim().strip_suffix(')').and_then(|rest| rest.rsplit_once('(')).map_or(text, |(rest, _)| rest);
    let address = match text.trim().strip_suffix('>') {
        Some(rest) => rest.rsplit_once('<').map_or("", |(_, address)| address),
        None => text.trim(),
    };
    let is_atom = |c: char| c.is_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(c);
    let is_part =
        |part: &str| !part.is_empty() && part.split('.').all(|atom| !atom.is_empty()) && part.chars().all(is_atom);
    let is_quoted = |part: &str| part.len() > 2 && part.starts_with('"') && part.ends_with('"');
    let is_literal = |part: &str| {
        part.strip_prefix('[')
            .and_then(|part| part.strip_suffix(']'))
            .is_some_and(|part| part.parse::<Ipv4Addr>().is_ok())
    };
    let parts = address.rsplit_once('@');
    parts.is_some_and(|(user, host)| (is_part(user) || is_quoted(user)) && (is_part(host) || is_literal(host)))
}

fn hostname(text: &str) -> bool {
    PATTERNS.host.is_match(text) && text.len() <= 255 && text.split('.').all(|part| part.len() <= 63)
}

fn mac(text: &str) -> bool {
    let Some(separator) = [':', '-', '.'].into_iter().find(|separator| text.contains(*separator)) else {
        return [12, 16, 40].contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    };
    let width = if separator == '.' { 4 } else { 2 };
    let parts: Vec<&str> = text.split(separator).collect();
    let is_part = |part: &&str| part.len() == width && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    [6, 8, 20].contains(&(parts.len() * width / 2)) && parts.iter().all(is_part)
}

fn uuid(text: &str, version: Option<char>) -> bool {
    let mut rest = text;
    let mut digits = String::with_capacity(32);
    for width in [8, 4, 4, 4, 12] {
        let Some((part, after)) = rest.split_at_checked(width) else { return false };
        digits.push_str(part);
        rest = after.strip_prefix('-').filter(|_| width != 12).unwrap_or(after);
    }
    let variant = digits.chars().nth(16).is_some_and(|c| "89abAB".contains(c));
    rest.is_empty()
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        && version.is_none_or(|version| digits.chars().nth(12) == Some(version) && (variant || version == '3'))
}

fn isbn_digits(text: &str) -> Vec<u32> {
    let plain = text.chars().filter(|c| !c.is_whitespace() && *c != '-');
    plain.map(|c| if c == 'X' { 10 } else { c.to_digit(10).unwrap_or(11) }).collect()
}

fn isbn10(text: &str) -> bool {
    let digits = isbn_digits(text);
    let sum: u32 = digits.iter().zip(1..).map(|(digit, weight)| digit * weight).sum();
    digits.len() == 10 && digits[..9].iter().all(|digit| *digit < 10) && digits[9] < 11 && sum.is_multiple_of(11)
}

fn isbn13(text: &str) -> bool {
    let digits = isbn_digits(text);
    let sum: u32 = digits.iter().zip([1, 3].into_iter().cycle()).map(|(digit, weight)| digit * weight).sum();
    digits.len() == 13 && digits.iter().all(|digit| *digit < 10) && sum.is_multiple_of(10)
}

fn credit_card(text: &str) -> bool {
    let plain: String = text.chars().filter(char::is_ascii_digit).collect();
    let digits = plain.chars().rev().filter_map(|c| c.to_digit(10));
    let sum: u32 = digits
        .enumerate()
        .map(|(at, digit)| {
            if at % 2 == 0 {
                digit
            } else if digit > 4 {
                digit * 2 - 9
            } else {
                digit * 2
            }
        })
        .sum();
    PATTERNS.card.is_match(&plain) && sum.is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_accept_valid_and_reject_invalid_strings() {
        let rows = [
            ("datetime", "2024-01-02T03:04:05Z", "2024-01-02 03:04:05"),
            ("date", "2024-02-29", "2023-02-29"),
            ("duration", "1h30m", "soon"),
            ("duration", "2 days", "2 moons"),
            ("uri", "https://example.com/a?b", "example"),
            ("email", "Ann <ann@example.com>", "ann@"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv6", "fe80::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0"),
            ("mac", "00:11:22:aa:bb:cc", "00:11:22:aa:bb"),
            ("uuid4", "550e8400-e29b-41d4-a716-446655440000", "550e8400-e29b-31d4-a716-446655440000"),
            ("isbn13", "978-0321751041", "978-0321751042"),
            ("isbn10", "0321751043", "0321751044"),
            ("creditcard", "4111 1111 1111 1111", "4111 1111 1111 1112"),
            ("rgbcolor", "rgb(1, 22,255)", "rgb(1,2,256)"),
            ("byte", "YWJj", "a"),
            ("k8sshortname", "a-b", "a.b"),
        ];
        for (name, good, bad) in rows {
            let format = Format::named(name).unwrap();
            assert!(format.fits(good), "{name} {good}");
            assert!(!format.fits(bad), "{name} {bad}");
        }
        assert!(Format::named("x").is_none());
    }
}
