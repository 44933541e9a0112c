//! The parts of DER that convert keys and signatures between the forms of `ring` and of JSON Web Tokens.

/// Splits off the leading DER value if it has `tag` (`0x30` SEQUENCE, `0x02` INTEGER): its content and the rest.
fn der_value(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&found, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let (length, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
        (length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
    };
    if found == tag { rest.split_at_checked(length) } else { None }
}

/// Strips the leading zeros of a big-endian integer.
fn strip_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Returns the modulus and exponent of a DER `RSAPublicKey`.
pub fn rsa_components(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (numbers, _) = der_value(0x30, key)?;
    let (modulus, rest) = der_value(0x02, numbers)?;
    let (exponent, _) = der_value(0x02, rest)?;
    Some((strip_leading_zeros(modulus), strip_leading_zeros(exponent)))
}

fn der_encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = strip_leading_zeros(&length);
    let mut der = vec![tag];
    if content.len() >= 0x80 {
        der.push(0x80 | u8::try_from(length.len()).expect("a length has at most 8 bytes"));
    }
    der.extend(if content.is_empty() { &[0] } else { length });
    der.extend(content);
    der
}

pub fn integer(number: &[u8]) -> Vec<u8> {
    let number = strip_leading_zeros(number);
    // DER integers are signed: a set high bit needs a leading zero.
    let sign: &[u8] = if number.first().is_none_or(|first| *first >= 0x80) { &[0] } else { &[] };
    der_encode(0x02, &[sign, number].concat())
}

pub fn sequence(content: &[u8]) -> Vec<u8> {
    der_encode(0x30, content)
}

/// Converts a DER ECDSA signature to the JWS format: `r` and `s`, each padded to `size` bytes.
pub fn to_fixed_width(der: &[u8], size: usize) -> Option<Vec<u8>> {
    let (numbers, _) = der_value(0x30, der)?;
    let (r, rest) = der_value(0x02, numbers)?;
    let (s, _) = der_value(0x02, rest)?;
    let mut to_fixed_width: Vec<u8> = Vec::with_capacity(2 * size);
    for number in [strip_leading_zeros(r), strip_leading_zeros(s)] {
        to_fixed_width.resize(to_fixed_width.len() + size.checked_sub(number.len())?, 0);
        to_fixed_width.extend(number);
    }
    Some(to_fixed_width)
}
