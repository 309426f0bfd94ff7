//! Tests of the replicated state: snapshots and entries of each format.

use dsync_core::lock;
use dsync_core::lock::LockMachine;

use super::*;
use crate::roles::lock::LockState;
use crate::telemetry::Metrics;

fn new() -> Box<Replica> {
    Box::new(Replica::new(LockState::new(Metrics::new())))
}

fn apply(replica: &mut Replica, t_ms: u64, kind: Kind, content: &impl Serialize) -> io::Result<()> {
    let at = LogPosition { index: 1, term: 1, t_ms };
    replica.apply(at, &encode(kind, content).unwrap().into()).map(drop)
}

fn source(bytes: &[u8]) -> Source {
    Bytes::copy_from_slice(bytes).into()
}

fn replica(format: Format) -> Box<Replica> {
    let mut replica = new();
    replica.activate_format(format).unwrap();
    replica
}

#[expect(clippy::needless_pass_by_value, reason = "each is used once")]
fn bytes_of(state: Encode) -> Vec<u8> {
    crate::raft::state::encode::to_vec(&state).unwrap()
}

/// Decodes a snapshot as the first release does: the pieces of a backup, then the machine's state.
fn decode_as_first_release<S: serde::de::DeserializeOwned>(bytes: &[u8]) -> S {
    let (_, rest): (Pieces1, _) = postcard::take_from_bytes(bytes).unwrap();
    postcard::from_bytes(rest).unwrap()
}

/// The pieces of a backup as the first version reads them: the id of the restore, and all bytes.
type Pieces1 = (u64, Bytes);

#[test]
fn format_1_snapshot_contains_only_restore_pieces_and_machine_state() {
    let replica = replica(Format::FIRST);
    let mut plain = postcard::to_stdvec(&Pieces1::default()).unwrap();
    plain.extend(bytes_of(replica.machine.frozen()));
    assert_eq!(bytes_of(replica.frozen()), plain);
    let snapshot: lock::Snapshot = decode_as_first_release(&plain);
    assert_eq!(LockMachine::restore(snapshot), Ok(LockMachine::new()));
}

#[test]
fn restoring_a_snapshot_restores_its_format() {
    for format in [Format::FIRST, Format(2)] {
        let bytes = bytes_of(replica(format).frozen());
        let mut fresh = new();
        fresh.restore(None, source(&bytes)).unwrap();
        assert_eq!(fresh.format(), format);
        assert_eq!(bytes_of(fresh.frozen()), bytes);
    }
}

#[test]
fn an_entry_raises_the_format_and_never_lowers_it() {
    let mut replica = replica(Format::FIRST);
    for (entry, after) in [(2, 2), (1, 2)] {
        apply(&mut replica, 0, Kind::Format, &Format(entry)).unwrap();
        assert_eq!(replica.format(), Format(after));
    }
    let later = Format(Format::LATEST.0 + 1);
    let why = apply(&mut replica, 0, Kind::Format, &later).unwrap_err().to_string();
    assert!(why.contains("run the later version"), "{why}");
}

#[test]
fn abandoned_restore_is_dropped_after_the_idle_timeout() {
    let piece = |offset, data: &[u8]| {
        let data = Bytes::copy_from_slice(data);
        Piece { id: 7 << 32, offset, data, done: None }
    };
    let tick = lock::Batch::default();
    for (format, kept) in [(Format::FIRST, 3), (Format(2), 0)] {
        let mut replica = replica(format);
        apply(&mut replica, 5, Kind::Restore, &piece(0, b"abc")).unwrap();
        apply(&mut replica, 5 + RESTORE_IDLE_TIMEOUT_MS, Kind::Command, &tick).unwrap();
        let mut again = new();
        again.restore(None, source(&bytes_of(replica.frozen()))).unwrap();
        assert_eq!(
            (again.restoring.pieces.len(), again.piece_ms),
            (3, if kept == 0 { 5 } else { 0 })
        );
        apply(&mut again, 6 + RESTORE_IDLE_TIMEOUT_MS, Kind::Command, &tick).unwrap();
        assert_eq!(again.restoring.pieces.len(), kept, "{format}");
    }
}

#[test]
fn empty_first_piece_discards_an_interrupted_restore() {
    for format in [Format::FIRST, Format::LATEST] {
        let mut replica = replica(format);
        let before = bytes_of(replica.frozen());
        let piece = Piece { id: 7, offset: 0, data: Bytes::from_static(b"abc"), done: None };
        apply(&mut replica, 0, Kind::Restore, &piece).unwrap();
        assert!(replica.has_unfinished_restore());
        apply(&mut replica, 0, Kind::Restore, &Piece::default()).unwrap();
        assert_eq!((replica.has_unfinished_restore(), bytes_of(replica.frozen())), (false, before));
    }
}

/// A node that starts from a snapshot taken just before the last piece applies that piece again.
#[test]
fn restore_resumes_from_a_snapshot_taken_between_its_pieces() {
    let backup = bytes_of(replica(Format::LATEST).machine.frozen());
    let (begin, end) = backup.split_at(backup.len() / 2);
    let piece = |offset: usize, data: &[u8], done| {
        let offset = u64::try_from(offset).unwrap();
        Piece { id: 7 << 32, offset, data: Bytes::copy_from_slice(data), done }
    };
    for format in [Format::FIRST, Format::LATEST] {
        let mut replica = replica(format);
        apply(&mut replica, 5, Kind::Restore, &piece(0, begin, None)).unwrap();
        let before = bytes_of(replica.frozen());
        let checksum = xxhash_rust::xxh3::xxh3_64(&backup);
        let last = encode(Kind::Restore, &piece(begin.len(), end, Some(checksum))).unwrap().into();
        let at = LogPosition { index: 2, term: 1, t_ms: 9 };
        let Step::Restore(read) = replica.begin_apply(at, &last).unwrap() else {
            panic!("{format}")
        };
        assert!(replica.is_loading, "{format}");

        let mut fresh = new();
        fresh.restore(None, source(&before)).unwrap();
        let Response::Restore(done) = fresh.apply(at, &last).unwrap() else { panic!("{format}") };
        replica.finish_restore(at, read.read());
        assert_eq!(done.is_ok(), format == Format::LATEST, "{format}: a later backup, {done:?}");
        assert_eq!(bytes_of(replica.frozen()), bytes_of(fresh.frozen()), "{format}");
        assert_eq!((replica.restoring.pieces.len(), replica.is_loading), (0, false));
    }
}

/// The preface is enough to refuse the snapshot, so none of it has to be stored.
#[test]
fn snapshot_of_an_unsupported_format_is_refused_by_its_preface() {
    check_format(bytes_of(replica(Format::LATEST).frozen()).into()).unwrap();
    check_format("no snapshot at all".into()).unwrap();
    let later = preface(Format(Format::LATEST.0 + 1)).unwrap();
    let why = check_format(later.into()).unwrap_err().to_string();
    assert!(why.contains("run the later version"), "{why}");
}

/// The encoding must match that of earlier versions: the kind's number, then the content.
#[test]
fn entries_begin_with_the_number_of_their_kind() {
    assert_eq!(encode(Kind::Command, &(7_u8, "a")).unwrap(), [0, 7, 1, b'a']);
    let piece = Piece { id: 1, offset: 2, data: Bytes::from_static(b"x"), done: Some(3) };
    assert_eq!(encode(Kind::Restore, &piece).unwrap(), [1, 1, 2, 1, b'x', 1, 3]);
    assert_eq!(encode(Kind::Format, &Format(2)).unwrap(), [2, 2]);
}

/// Several entries with an origin may be in flight at once, even from different leaders.
#[test]
fn first_origin_wins_and_survives_a_snapshot() {
    let cluster = dsync_core::node::ClusterId::formed_at(Format::LATEST, 0x700);
    let mut replica = replica(Format::LATEST);
    assert_eq!(replica.origin(), None);
    for base in [5_000, 9_000] {
        let tick = encode(Kind::Command, &lock::Batch::default()).unwrap();
        let entry = with_origin(Origin { cluster, base }, tick).unwrap();
        replica.apply(LogPosition { index: 1, term: 1, t_ms: 0 }, &entry.into()).unwrap();
    }
    let bytes = bytes_of(replica.frozen());
    let mut fresh = Replica::new(LockState::new(Metrics::new()));
    let any: &mut Replica = &mut fresh;
    any.restore(None, source(&bytes)).unwrap();
    assert_eq!(any.origin(), Some(Origin { cluster, base: 5_000 }));
    assert_eq!(bytes_of(any.frozen()), bytes);
    assert_eq!(fresh.machine.last_token().0, 9_000, "a later origin only advances the counters");
}

/// The rules of formats 1 and 2 read the upper 32 bits of the id as Unix seconds.
#[test]
fn restore_id_contains_the_wall_clock_time() {
    let wall_ms = 1_800_000_000_999;
    let id = restore_id(1_800_000_000_999, u64::MAX);
    assert_eq!(
        (id >> 32, id >> RANDOM_BITS),
        (wall_ms / 1_000, dsync_core::protocol::unique_numbers::clock_value_from_wall_ms(wall_ms))
    );
    assert_ne!(restore_id(u64::MAX, u64::MAX), preface::NO_RESTORE);
}
