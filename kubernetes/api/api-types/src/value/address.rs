//! IP addresses and CIDRs. They keep their text, because the API allows empty values, `None` and leading zeros.

use std::{fmt, net::IpAddr};

use ipnet::IpNet;
use schema::validate::{parse_cidr, parse_ip};

use crate::{
    DecodeError, Json, Str,
    value::json::{Reader, Writer},
};

macro_rules! address {
    ($(#[$doc:meta])* $name:ident, $parsed:ty) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Str);

        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }

            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.into())
            }
        }

        impl From<$parsed> for $name {
            fn from(parsed: $parsed) -> Self {
                Self(parsed.to_string().into())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl Json for $name {
            fn read(&mut self, reader: &mut Reader<'_, '_>) -> Result<(), DecodeError> {
                self.0.read(reader)
            }

            fn write(&self, writer: &mut Writer) {
                self.0.write(writer);
            }

            fn is_zero_value(&self) -> bool {
                self.is_empty()
            }
        }
    };
}

address! {
    /// An IP address field.
    Ip, IpAddr
}

address! {
    /// A CIDR field.
    Cidr, IpNet
}

impl Ip {
    /// The address as the API server's validation reads it. `None` if the field is empty, `None` or a host name.
    pub fn addr(&self) -> Option<IpAddr> {
        parse_ip(&self.0)
    }
}

impl Cidr {
    /// The network as the API server's validation reads it, with its host bits.
    pub fn net(&self) -> Option<IpNet> {
        let (address, length) = parse_cidr(self.0.trim())?;
        IpNet::new(address, length).ok()
    }
}
