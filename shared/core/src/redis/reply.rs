//! Replies of Redis, independent of the client library.

/// A reply of Redis. A driver converts it from its library's type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The nil reply.
    Nil,
    /// A number.
    Int(i64),
    /// A string of bytes, or a status line.
    Bytes(Vec<u8>),
    /// A list.
    List(Vec<Self>),
}

/// The result of decoding a script's reply. The error describes what was unexpected.
pub(crate) type Read<T> = Result<T, String>;

impl Reply {
    fn type_mismatch<T>(&self, wanted: &str) -> Read<T> {
        let mut shown = format!("{self:?}");
        // The reply may be very large.
        if let Some((end, _)) = shown.char_indices().nth(200) {
            shown.truncate(end);
        }
        Err(format!("Redis answered {shown}, expected {wanted}"))
    }

    pub(crate) fn list(self) -> Read<Vec<Self>> {
        match self {
            Self::List(list) => Ok(list),
            other @ (Self::Nil | Self::Int(_) | Self::Bytes(_)) => other.type_mismatch("a list"),
        }
    }

    pub(crate) fn array<const N: usize>(self) -> Read<[Self; N]> {
        let list = self.list()?;
        list.try_into().or_else(|list| Self::List(list).type_mismatch(&format!("{N} values")))
    }

    pub(crate) fn bytes(self) -> Read<Vec<u8>> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            other @ (Self::Nil | Self::Int(_) | Self::List(_)) => other.type_mismatch("a string"),
        }
    }

    pub(crate) fn text(self) -> Read<String> {
        String::from_utf8(self.bytes()?)
            .map_err(|_| "Redis sent a string that is not UTF-8".to_owned())
    }

    /// Returns the reply, or `None` if it is nil.
    pub(crate) fn non_nil(self) -> Option<Self> {
        (self != Self::Nil).then_some(self)
    }

    /// Returns the reply as a number, even if the script returned it as text.
    pub(crate) fn int(self) -> Read<i64> {
        match self {
            Self::Int(number) => Ok(number),
            Self::Bytes(bytes) => std::str::from_utf8(&bytes)
                .ok()
                .and_then(|text| text.parse().ok())
                .map_or_else(|| Self::Bytes(bytes).type_mismatch("a number"), Ok),
            other @ (Self::Nil | Self::List(_)) => other.type_mismatch("a number"),
        }
    }

    /// Returns the reply as a number, and fails if it is negative.
    pub(crate) fn count(self) -> Read<u64> {
        let number = self.int()?;
        u64::try_from(number).or_else(|_| Self::Int(number).type_mismatch("a number of 0 or more"))
    }

    /// Returns the reply as a number, or `None` if it is negative.
    pub(crate) fn count_or_none(self) -> Read<Option<u64>> {
        Ok(u64::try_from(self.int()?).ok())
    }
}
