//! Addresses and ranges of which a cluster has one for each of its IP families.

use std::{fmt, net::IpAddr, ops::Deref, str::FromStr};

use anyhow::{anyhow, ensure};
use ipnet::IpNet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

impl fmt::Display for Family {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if *self == Self::V4 { "IPv4" } else { "IPv6" })
    }
}

pub trait HasFamily: Copy {
    fn family(&self) -> Family;
}

impl HasFamily for Family {
    fn family(&self) -> Family {
        *self
    }
}

impl HasFamily for IpAddr {
    fn family(&self) -> Family {
        if self.is_ipv4() { Family::V4 } else { Family::V6 }
    }
}

impl HasFamily for IpNet {
    fn family(&self) -> Family {
        self.addr().family()
    }
}

/// One value, or one of each family. As text they are separated by a comma, as in upstream's flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PerFamily<T>(Vec<T>);

impl<T: HasFamily> PerFamily<T> {
    pub fn new(values: Vec<T>) -> anyhow::Result<Self> {
        let is_valid = match values[..] {
            [_] => true,
            [first, second] => first.family() != second.family(),
            _ => false,
        };
        ensure!(is_valid, "expected one value, or one for IPv4 and one for IPv6");
        Ok(Self(values))
    }

    pub fn primary(&self) -> T {
        self.0[0]
    }

    pub fn of(&self, family: Family) -> Option<T> {
        self.0.iter().copied().find(|value| value.family() == family)
    }

    pub fn families(&self) -> PerFamily<Family> {
        self.map(T::family)
    }

    /// `convert` must keep the family.
    pub fn map<U>(&self, convert: impl Fn(&T) -> U) -> PerFamily<U> {
        PerFamily(self.0.iter().map(convert).collect())
    }
}

impl<T: fmt::Display> PerFamily<T> {
    pub fn strings(&self) -> Vec<String> {
        self.0.iter().map(T::to_string).collect()
    }
}

impl<T> From<T> for PerFamily<T> {
    fn from(only: T) -> Self {
        Self(vec![only])
    }
}

impl<T> Deref for PerFamily<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T: fmt::Display> fmt::Display for PerFamily<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.strings().join(","))
    }
}

impl<T: HasFamily + FromStr<Err: fmt::Display>> FromStr for PerFamily<T> {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let parse = |part: &str| part.trim().parse::<T>().map_err(|error| anyhow!("{error}"));
        Self::new(text.split(',').map(parse).collect::<Result<_, _>>()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_at_most_one_value_of_each_family() {
        let both: PerFamily<IpAddr> = "fd00::1, 10.0.0.1".parse().unwrap();
        assert_eq!((both.to_string().as_str(), both.primary().family()), ("fd00::1,10.0.0.1", Family::V6));
        assert_eq!(both.of(Family::V4), "10.0.0.1".parse().ok());
        for bad in ["", "10.0.0.1,", "10.0.0.1,10.0.0.2", "10.0.0.1,fd00::1,fd00::2", "[fd00::1]"] {
            assert!(bad.parse::<PerFamily<IpAddr>>().is_err(), "{bad}");
        }
    }
}
