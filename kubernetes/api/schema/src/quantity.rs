//! Exact resource quantities such as `500m`, `1.5Gi` and `12e6`. Upstream: `apimachinery/pkg/api/resource`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{Add, AddAssign, Neg, Sub, SubAssign};
use std::str::FromStr;

/// The exponent of the finest precision. Smaller fractions are rounded away from zero.
const NANO: i32 = -9;

/// An exact quantity, `mantissa * 10^exponent`, and the format in which it is written.
///
/// Arithmetic saturates at 38 digits instead of wrapping.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quantity {
    mantissa: i128,
    exponent: i32,
    format: Format,
}

/// The family of suffixes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// `m`, `k`, `M`: powers of 1000.
    #[default]
    Decimal,
    /// `Ki`, `Mi`: powers of 1024.
    Binary,
    /// `e3`.
    Exponent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Format,
    #[error("unable to parse numeric part of quantity")]
    Number,
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

const DECIMAL: [(&str, i32); 10] =
    [("", 0), ("n", -9), ("u", -6), ("m", -3), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];
const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

/// The parts of a quantity's text.
struct Parts<'a> {
    is_negative: bool,
    /// Digits before the point, without leading zeros.
    whole: &'a str,
    fraction: &'a str,
    suffix: &'a str,
}

impl Quantity {
    pub const ZERO: Quantity = Quantity { mantissa: 0, exponent: 0, format: Format::Decimal };

    /// Creates a quantity from an integer.
    pub const fn new(value: i64, format: Format) -> Quantity {
        Quantity { mantissa: value as i128, exponent: 0, format }
    }

    /// Creates a quantity from thousandths, such as millicores.
    pub const fn milli(value: i64) -> Quantity {
        Quantity { mantissa: value as i128, exponent: -3, format: Format::Decimal }
    }

    /// Returns the value as an integer, rounded away from zero and saturated to `i64`.
    pub fn value(&self) -> i64 {
        self.scaled(0)
    }

    /// Returns the value in thousandths, rounded away from zero and saturated to `i64`.
    pub fn milli_value(&self) -> i64 {
        self.scaled(-3)
    }

    fn scaled(&self, exponent: i32) -> i64 {
        let (value, _) = rescale(self.mantissa, self.exponent, exponent);
        i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
    }

    pub fn is_zero(&self) -> bool {
        self.mantissa == 0
    }

    pub fn is_negative(&self) -> bool {
        self.mantissa < 0
    }

    pub fn format(&self) -> Format {
        self.format
    }

    pub fn as_f64(&self) -> f64 {
        self.mantissa as f64 * 10f64.powi(self.exponent)
    }

    /// Multiplies the quantity by `factor`.
    #[must_use]
    pub fn times(self, factor: i64) -> Quantity {
        Quantity { mantissa: self.mantissa.saturating_mul(i128::from(factor)), ..self }
    }

    /// Returns the text that upstream produces when it parses and serializes `text`. Canonical input is borrowed.
    pub fn canonical(text: &str) -> Result<Cow<'_, str>, QuantityError> {
        let trimmed = text.trim();
        let parts = split(trimmed)?;
        let quantity = parts.quantity()?;
        if trimmed == "0" || parts.is_canonical() {
            Ok(Cow::Borrowed(trimmed))
        } else {
            Ok(Cow::Owned(quantity.to_string()))
        }
    }

    /// Returns both mantissas scaled to the lower of the two exponents, and that exponent.
    fn aligned(self, other: Quantity) -> (i128, i128, i32) {
        if self.mantissa == 0 {
            return (0, other.mantissa, other.exponent);
        }
        if other.mantissa == 0 {
            return (self.mantissa, 0, self.exponent);
        }
        let exponent = self.exponent.min(other.exponent);
        (
            rescale(self.mantissa, self.exponent, exponent).0,
            rescale(other.mantissa, other.exponent, exponent).0,
            exponent,
        )
    }
}

/// `mantissa * 10^from` in units of `10^to`, rounded away from zero, and whether that is exact.
fn rescale(mantissa: i128, from: i32, to: i32) -> (i128, bool) {
    let distance = from.abs_diff(to);
    let factor = 10i128.checked_pow(distance);
    if from >= to {
        let end = if mantissa < 0 { i128::MIN } else { i128::MAX };
        let exact = if mantissa == 0 { Some(0) } else { factor.and_then(|factor| mantissa.checked_mul(factor)) };
        return (exact.unwrap_or(end), exact.is_some());
    }
    let Some(factor) = factor else { return (mantissa.signum(), mantissa == 0) };
    let rest = mantissa % factor;
    (mantissa / factor + rest.signum(), rest == 0)
}

fn split(text: &str) -> Result<Parts<'_>, QuantityError> {
    if text.is_empty() {
        return Err(QuantityError::Format);
    }
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = unsigned.split_at(digits(unsigned));
    let (fraction, suffix) = match rest.strip_prefix('.') {
        Some(rest) => rest.split_at(digits(rest)),
        None => ("", rest),
    };
    let letters = suffix.bytes().take_while(|byte| b"eEinumkKMGTP".contains(byte)).count();
    let exponent = suffix[letters..].strip_prefix(['-', '+']).unwrap_or(&suffix[letters..]);
    if digits(exponent) != exponent.len() {
        return Err(QuantityError::Format);
    }
    Ok(Parts { is_negative, whole: whole.trim_start_matches('0'), fraction, suffix })
}

impl Parts<'_> {
    /// Returns the format and the exponent of the suffix.
    fn unit(&self) -> Result<(Format, i32), QuantityError> {
        if let Some((_, exponent)) = DECIMAL.iter().find(|(suffix, _)| *suffix == self.suffix) {
            return Ok((Format::Decimal, *exponent));
        }
        if let Some(power) = BINARY.iter().position(|suffix| *suffix == self.suffix) {
            return Ok((Format::Binary, 10 * i32::try_from(power).expect("there are seven binary suffixes")));
        }
        let exponent = self.suffix.strip_prefix(['e', 'E']).and_then(|digits| digits.parse::<i32>().ok());
        exponent.map(|exponent| (Format::Exponent, exponent)).ok_or(QuantityError::Suffix)
    }

    fn quantity(&self) -> Result<Quantity, QuantityError> {
        let (format, power) = self.unit()?;
        let places = i32::try_from(self.fraction.len()).map_err(|_| QuantityError::Number)?;
        let mut mantissa = 0i128;
        // Digits that do not fit into the mantissa only raise the exponent.
        let mut exponent = -places;
        let mut is_rounded = false;
        for digit in self.whole.bytes().chain(self.fraction.bytes()) {
            match mantissa.checked_mul(10).and_then(|shifted| shifted.checked_add(i128::from(digit - b'0'))) {
                Some(next) if !is_rounded => mantissa = next,
                _ => {
                    is_rounded = true;
                    exponent = exponent.saturating_add(1);
                }
            }
        }
        if format == Format::Binary {
            mantissa = mantissa.saturating_mul(1i128 << power);
        } else {
            exponent = exponent.saturating_add(power);
        }
        if exponent < NANO {
            mantissa = rescale(mantissa, exponent, NANO).0;
            exponent = NANO;
        }
        let mut quantity = Quantity { mantissa, exponent, format };
        if format == Format::Binary {
            let most = Quantity::new(i64::MAX, format);
            if quantity > most {
                quantity = most;
            }
            if quantity < Quantity::new(1, format) && !quantity.is_zero() {
                quantity.format = Format::Decimal;
            }
        }
        Ok(if self.is_negative { -quantity } else { quantity })
    }

    /// Whether upstream keeps the text unchanged. Its check is a heuristic, so it also keeps some non-canonical forms.
    fn is_canonical(&self) -> bool {
        let Ok((format, power)) = self.unit() else { return false };
        let digits = if self.whole.is_empty() { 1 } else { self.whole.len() } + self.fraction.len();
        let is_short = |limit: i32| i32::try_from(digits).is_ok_and(|digits| digits <= limit);
        if format == Format::Binary {
            let number: i64 = self.whole.parse().unwrap_or(0);
            return self.fraction.is_empty() && is_short(14 - power * 3 / 10) && number & 7 != 0;
        }
        let places = i32::try_from(self.fraction.len()).unwrap_or(i32::MAX);
        let exponent = power.saturating_sub(places);
        let ends_in_zeros = match self.fraction.len() {
            0 => self.whole.ends_with("000"),
            1 | 2 => format!("{}{}", self.whole, self.fraction).ends_with("000"),
            _ => self.fraction.ends_with("000"),
        };
        is_short(18) && exponent >= NANO && exponent % 3 == 0 && !ends_in_zeros && !self.whole.is_empty()
    }
}

impl FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Quantity, QuantityError> {
        split(text)?.quantity()
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.mantissa == 0 {
            return out.write_str("0");
        }
        let (whole, is_whole) = rescale(self.mantissa, self.exponent, 0);
        if self.format == Format::Binary && is_whole && whole.unsigned_abs() >= 1024 {
            let mut amount = whole;
            let mut power = 0;
            while amount % 1024 == 0 && power < BINARY.len() - 1 {
                amount /= 1024;
                power += 1;
            }
            return write!(out, "{amount}{}", BINARY[power]);
        }
        let mut amount = self.mantissa;
        let mut exponent = self.exponent;
        while amount % 10 == 0 && exponent < i32::MAX {
            amount /= 10;
            exponent += 1;
        }
        let shift = exponent.rem_euclid(3);
        let Some(amount) = amount.checked_mul(10i128.pow(shift.unsigned_abs())) else {
            return write!(out, "{amount}e{exponent}");
        };
        exponent -= shift;
        match DECIMAL.iter().find(|(_, power)| *power == exponent) {
            Some((suffix, _)) if self.format != Format::Exponent || exponent == 0 => write!(out, "{amount}{suffix}"),
            _ => write!(out, "{amount}e{exponent}"),
        }
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Quantity) -> Ordering {
        let by_sign = self.mantissa.signum().cmp(&other.mantissa.signum());
        by_sign.then_with(|| {
            let (ours, theirs, _) = self.aligned(*other);
            ours.cmp(&theirs)
        })
    }
}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Quantity) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Quantities compare by value, regardless of format.
impl PartialEq for Quantity {
    fn eq(&self, other: &Quantity) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Quantity {}

impl Add for Quantity {
    type Output = Quantity;

    /// The sum has the format of `self`, or that of `other` if `self` is zero.
    fn add(self, other: Quantity) -> Quantity {
        let (ours, theirs, exponent) = self.aligned(other);
        let format = if self.is_zero() { other.format } else { self.format };
        Quantity { mantissa: ours.saturating_add(theirs), exponent, format }
    }
}

impl Neg for Quantity {
    type Output = Quantity;

    fn neg(self) -> Quantity {
        Quantity { mantissa: self.mantissa.saturating_neg(), ..self }
    }
}

impl Sub for Quantity {
    type Output = Quantity;

    fn sub(self, other: Quantity) -> Quantity {
        self + -other
    }
}

impl AddAssign for Quantity {
    fn add_assign(&mut self, other: Quantity) {
        *self = *self + other;
    }
}

impl SubAssign for Quantity {
    fn sub_assign(&mut self, other: Quantity) {
        *self = *self - other;
    }
}

impl std::iter::Sum for Quantity {
    fn sum<I: Iterator<Item = Quantity>>(all: I) -> Quantity {
        all.fold(Quantity::ZERO, Add::add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quantity(text: &str) -> Quantity {
        text.parse().unwrap()
    }

    #[test]
    fn texts_become_canonical_as_in_kubernetes() {
        for (given, canonical) in [
            ("0", "0"),
            ("0m", "0"),
            ("0.5", "500m"),
            ("1.5", "1500m"),
            ("1000m", "1"),
            ("1.500", "1.500"),
            ("1024Ki", "1Mi"),
            ("1.5Gi", "1536Mi"),
            ("1000Ki", "1000Ki"),
            ("100e1", "1e3"),
            ("1e3", "1e3"),
            ("0.1Ki", "102400m"),
            ("0.0001Ki", "102400u"),
            ("5000000", "5M"),
            ("128974848", "128974848"),
            ("1n", "1n"),
            ("0.0000000001", "1n"),
            ("-12k", "-12k"),
            ("123456789012345678901", "123456789012345678901"),
            ("16Ei", "9223372036854775807"),
        ] {
            assert_eq!(Quantity::canonical(given).unwrap(), canonical, "{given}");
        }
    }

    #[test]
    fn invalid_quantities_report_the_cause() {
        for (text, error) in
            [("", QuantityError::Format), ("1 Gi", QuantityError::Format), ("1.2.3", QuantityError::Format)]
        {
            assert_eq!(text.parse::<Quantity>(), Err(error), "{text}");
        }
        assert_eq!("1iM".parse::<Quantity>(), Err(QuantityError::Suffix));
        assert_eq!("1KiB".parse::<Quantity>(), Err(QuantityError::Format));
    }

    #[test]
    fn amounts_are_exact_across_formats() {
        assert_eq!(quantity("1Gi"), quantity("1073741824"));
        assert!(quantity("1G") < quantity("1Gi"));
        assert_eq!((quantity("1Gi") - quantity("512Mi")).to_string(), "512Mi");
        assert_eq!((quantity("100m") + quantity("0.9")).to_string(), "1");
        assert_eq!((Quantity::ZERO + quantity("2Ki")).to_string(), "2Ki");
        assert_eq!(
            (quantity("1001m").value(), quantity("-1001m").value(), quantity("1.5").milli_value()),
            (2, -2, 1500)
        );
        assert_eq!(quantity("1e30").value(), i64::MAX);
    }

    #[test]
    fn the_largest_exponents_are_formatted() {
        let largest = quantity("100e2147483646");
        assert_eq!(quantity(&largest.to_string()), largest);
    }
}
