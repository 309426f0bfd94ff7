//! The encoding of a [`Command`] in the log and on the wire: a number, followed by the fields.
//!
//! The bytes are those that serde derives, but the numbers are explicit, because the numbers that
//! are missing here belong to the superseded commands in old logs.

use std::fmt;

use serde::de::{EnumAccess, VariantAccess as _, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Command;
use crate::migrate::lock::decode_superseded;

const NAME: &str = "Command";

/// Implements the encoding from a table of numbers, variants and their fields in stored order.
macro_rules! encoding {
    ($($number:literal => $variant:ident $({ $($field:ident),* })? $(($value:ident))?,)+) => {
        const VARIANTS: &[&str] = &[$(stringify!($variant)),+];

        impl Serialize for Command {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                match self {
                    $(Self::$variant $({ $($field),* })? $(($value))? => {
                        let fields = ($($($field,)*)? $($value,)?);
                        to.serialize_newtype_variant(NAME, $number, stringify!($variant), &fields)
                    })+
                }
            }
        }

        impl<'de> Visitor<'de> for CommandVisitor {
            type Value = Command;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a lock command")
            }

            fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Command, A::Error> {
                let (number, fields) = data.variant::<u32>()?;
                match number {
                    $($number => {
                        let ($($($field,)*)? $($value,)?) = fields.newtype_variant()?;
                        Ok(Command::$variant $({ $($field),* })? $(($value))?)
                    })+
                    _ => decode_superseded(number, fields),
                }
            }
        }
    };
}

struct CommandVisitor;

// Append only. A number is never reused, and the fields of a variant never change.
encoding! {
    0 => OpenSession { ttl_ms, owner, meta, ephemeral },
    1 => CloseSession,
    3 => Cancel { target },
    4 => Release { lock, token, owner, all },
    5 => Renew { lock, token, ttl_ms },
    6 => Convert { lock, token, to, wait_ms },
    7 => ForceRelease { lock, token, actor, reason },
    8 => Acknowledge { awaited },
    9 => RaiseToken { to },
    12 => ReleaseLevel { lock, token, session },
    13 => RenewLevel { lock, token, session, ttl_ms },
    14 => CloseLater { after_ms, meta },
    17 => Acquire(request),
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_enum(NAME, VARIANTS, CommandVisitor)
    }
}
