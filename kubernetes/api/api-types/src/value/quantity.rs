//! Quantities, and values that are a number or a string.

use std::{fmt, ops::Deref, str::FromStr};

use schema::QuantityError;

use crate::{
    DecodeError, Json, Str,
    value::json::{Reader, Writer},
};

/// A quantity with its original text. It dereferences to [`schema::Quantity`], which has the arithmetic.
///
/// Equality compares the amounts. The text is kept because template hashes depend on it.
#[derive(Clone, Default)]
pub struct Quantity {
    amount: schema::Quantity,
    /// Empty for a computed quantity.
    text: Str,
}

impl Deref for Quantity {
    type Target = schema::Quantity;

    fn deref(&self) -> &schema::Quantity {
        &self.amount
    }
}

impl From<schema::Quantity> for Quantity {
    fn from(amount: schema::Quantity) -> Self {
        Self { amount, text: Str::default() }
    }
}

impl From<&Quantity> for Quantity {
    fn from(quantity: &Quantity) -> Self {
        quantity.clone()
    }
}

impl FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        Ok(Self { amount: text.parse()?, text: text.into() })
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.amount == other.amount
    }
}

impl Eq for Quantity {}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.text.is_empty() { self.amount.fmt(f) } else { self.text.fmt(f) }
    }
}

impl fmt::Debug for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Json for Quantity {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        self.text = if reader.is_at_string()? { reader.string()? } else { reader.raw()? };
        self.amount = self.text.trim().parse().map_err(|_| DecodeError::invalid("quantity"))?;
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        writer.text(&self.to_string());
    }

    fn is_zero_value(&self) -> bool {
        self.text.is_empty() && self.amount.is_zero()
    }
}

/// A port's number or name, or a count or percentage.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum IntOrString {
    Int(i32),
    String(Str),
}

impl Default for IntOrString {
    fn default() -> Self {
        Self::Int(0)
    }
}

impl fmt::Display for IntOrString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(number) => number.fmt(f),
            Self::String(text) => text.fmt(f),
        }
    }
}

impl Json for IntOrString {
    fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
        if reader.is_at_string()? {
            return reader.string().map(|text| *self = Self::String(text));
        }
        // Older versions stored 64 bits from a protobuf body. Protobuf clients read the lower 32, and so does this.
        #[expect(clippy::cast_possible_truncation, reason = "an error would fail every list of the object's kind")]
        let number = reader.integer()? as i32;
        *self = Self::Int(number);
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Self::Int(number) => number.write(writer),
            Self::String(text) => text.write(writer),
        }
    }

    fn is_zero_value(&self) -> bool {
        *self == Self::Int(0)
    }
}
