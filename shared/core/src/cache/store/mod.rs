//! One shard of a cache node's local store, with its eviction policy. Pure.
//!
//! A [`Shard`] maps keys to values of any type, and keeps within limits of bytes and entries. It
//! never evicts an entry by itself: it *proposes* one ([`Shard::propose`]), and the owner, who
//! knows the state of the value, accepts or declines.
//!
//! # Policies
//! - [`Policy::TinyLfu`], the default: W-TinyLFU. New entries go into a *window*, which is 1 % of
//!   the shard and ordered by last use. Entries that drop out of the window are *candidates* for
//!   the main part, a segmented LRU: *probation*, and *protected* (80 % of it) for entries that
//!   were used again there. Entries that drop out of protected return to the head of probation.
//!   While the shard is within its limits, all candidates are admitted. Above the limits, the
//!   candidate is compared with the *victim*, the least recently used entry of probation (or of
//!   protected, if probation is empty): the candidate is evicted unless it was used more often
//!   lately.
//! - [`Policy::Lru`]: evicts the least recently used entry. This is the same structure, with a
//!   window as large as the shard.
//!
//! A count-min sketch with 4 rows of 4-bit counters estimates how often a key was used. All
//! counters are halved after 10 samples per entry, and then after every 5 more, because the number
//! of samples is halved too. Samples are [`Shard::get`] and [`Shard::get_if`] (hit or miss),
//! [`Shard::note_access`], and [`Shard::insert`] of an existing key. The
//! first insertion of a key is not a sample, because the miss before it was; a writer that does not
//! look up the key first calls `note_access`.
//!
//! # Weight
//! The weight of an entry is the heap size of key and value in bytes, as given by the owner, plus
//! [`Shard::OVERHEAD`].
//!
//! # Invariants
//! - **S1** Every entry is in exactly one segment, can be found by its key, and is included in the
//!   totals.
//! - **S2** Only the owner removes entries. If it accepts all proposals until there are none, the
//!   shard is within its limits.
//! - **S3** No entry is proposed twice in a round. A declined entry stays in its segment as the
//!   most recently used one, so that the next round proposes others first.
//! - **S4** Equal configurations and equal calls give equal results in the same order.
//!
//! # Time
//! All operations are O(1), amortised: sometimes an insertion doubles a table, and a sample halves
//! the sketch (8 to 16 bytes per entry).
//!
//! # Source
//! G. Einziger, R. Friedman, B. Manes, "`TinyLFU`: a highly efficient cache admission policy" (ACM
//! TOS 2017). Counters in blocks: Caffeine. Vetoes: the pinned entries of `quick_cache`.

mod audit;
mod config;
mod eviction;
mod hash;
mod index;
mod page;
mod shard;
mod sketch;
mod slab;

pub use config::{Config, Counters, Limits, Policy, Refused};
pub use eviction::{Cause, Proposed, Verdict};
pub use hash::hash_of;
pub use page::{EntryView, Page};
pub use shard::Shard;
pub use slab::Segment;
