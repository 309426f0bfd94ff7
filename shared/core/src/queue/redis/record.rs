//! The format of jobs in Redis: the Rust side of RECORD and MARKS in `lua/common.lua`.

use crate::protocol::name::Name;
use crate::queue::retries::AttemptLimit;
use crate::queue::{Backoff, JobId, Limits, Overflow, Totals};
use crate::redis::bytes::Bytes;
use crate::redis::reply::Read;

/// A job's record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) id: JobId,
    pub(super) pushed_ms: u64,
    pub(super) priority: u8,
    pub(super) max_attempts: u32,
    pub(super) backoff: Backoff,
    pub(super) life: Life,
    pub(super) headers: Vec<(String, String)>,
    pub(super) payload: Vec<u8>,
    /// The size of the whole payload, of which this record may hold only a prefix.
    pub(super) payload_bytes: u32,
}

/// A job's TTL and expiry time. Both are 0 if the job has no TTL.
#[derive(Debug, Clone, Copy)]
pub(super) struct Life {
    pub(super) ttl_ms: u64,
    pub(super) expires_ms: u64,
}

impl Record {
    pub(super) fn read(id16: &[u8], mut record: Vec<u8>) -> Read<Self> {
        let mut bytes = Bytes(&record);
        bytes.take(6)?;
        let pushed_ms = bytes.read_u64(6)?;
        let expires_ms = bytes.read_u64(6)?;
        let priority = bytes.read_integer(1)?;
        let payload_bytes = bytes.read_integer(4)?;
        bytes.take(2)?;
        let max_attempts = AttemptLimit(bytes.read_integer(4)?).get();
        let backoff = Backoff { base_ms: bytes.read_u64(4)?, max_ms: bytes.read_u64(4)? };
        let life = Life { ttl_ms: bytes.read_u64(4)?, expires_ms };
        let text = bytes.text(1)?;
        let id = if text.is_empty() {
            let bits =
                id16.try_into().map_err(|_| "a job id in Redis is not 16 bytes long".to_owned())?;
            JobId::random(u128::from_be_bytes(bits))
        } else {
            JobId::parse(&text).map_err(|fault| fault.message)?
        };
        let mut list = bytes.read_length_prefixed(2)?;
        let mut headers = Vec::new();
        while !list.0.is_empty() {
            headers.push((list.text(2)?, list.text(2)?));
        }
        let payload_at = record.len() - bytes.0.len();
        record.drain(..payload_at);
        let payload = record;
        Ok(Self {
            id,
            pushed_ms,
            priority,
            max_attempts,
            backoff,
            life,
            headers,
            payload,
            payload_bytes,
        })
    }
}

/// The attempts, last consumer and errors of a job that was leased before.
#[derive(Debug, Default)]
pub(super) struct DeliveryHistory {
    pub(super) attempts: u32,
    pub(super) consumer: Option<Name>,
    pub(super) errors: Vec<String>,
}

impl DeliveryHistory {
    pub(super) fn read(history: Option<Vec<u8>>) -> Read<Self> {
        let Some(history) = history else {
            return Ok(Self::default());
        };
        let mut bytes = Bytes(&history);
        let attempts = bytes.read_integer(4)?;
        bytes.take(9)?;
        let consumer = Some(parse_consumer(&bytes.text(1)?)?);
        let mut errors = Vec::new();
        for _ in 0..bytes.read_u64(1)? {
            errors.push(bytes.text(2)?);
        }
        Ok(Self { attempts, consumer, errors })
    }
}

pub(super) fn parse_consumer(text: &str) -> Read<Name> {
    Name::parse("consumer", text).map_err(|fault| fault.message)
}

/// Decodes a queue's limits, or returns the defaults if it has none.
pub(super) fn decode_limits(bytes: Option<Vec<u8>>) -> Read<Limits> {
    let Some(bytes) = bytes else {
        return Ok(Limits::default());
    };
    let mut bytes = Bytes(&bytes);
    Ok(Limits {
        max_jobs: bytes.read_u64(8)?,
        overflow: if bytes.read_u64(1)? == 1 { Overflow::DropOldest } else { Overflow::Reject },
        max_in_flight: bytes.read_integer(4)?,
        rate_per_s: bytes.read_integer(4)?,
        burst: bytes.read_integer(4)?,
        dedup_ms: bytes.read_u64(8)?,
    })
}

/// Reads the size of all payloads and the counters from STATE.
pub(super) fn decode_counters(packed: &[u8]) -> Read<(u64, Totals)> {
    let mut bytes = Bytes(packed);
    // Skip the token, the next number and the next due time.
    bytes.take(24)?;
    let payloads = bytes.read_u64(8)? + bytes.read_u64(8)?;
    bytes.take(40)?;
    let totals = Totals {
        pushed: bytes.read_u64(8)?,
        duplicates: bytes.read_u64(8)?,
        refused: bytes.read_u64(8)?,
        delivered: bytes.read_u64(8)?,
        acked: bytes.read_u64(8)?,
        failed: bytes.read_u64(8)?,
        expired: bytes.read_u64(8)?,
        died: bytes.read_u64(8)?,
        redriven: bytes.read_u64(8)?,
        purged: bytes.read_u64(8)?,
    };
    Ok((payloads, totals))
}
