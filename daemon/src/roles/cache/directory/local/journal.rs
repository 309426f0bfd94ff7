//! Tracks lost changes, and keeps the file from which a write-back node reports them after a
//! restart.
//!
//! The file is `cache-dirty.log` in the data directory, with one JSON document per line. A line is
//! written when a key becomes dirty, before the change is acknowledged; when the backing store has
//! the change; and for each reported loss. The file is not synced, so it survives a crash of the
//! process, but not of the host. While it cannot be written (full disk), changes are written to the
//! backing store before they are acknowledged.
//!
//! There is one line for the first dirty version of a key, and not for each one, so that a key that
//! changes a thousand times between two writes costs only one line. The values are not compared
//! with those in the backing store, because the last write may still be in progress. So the list
//! may contain keys that are not lost, but it misses none.

mod file;

use std::path::Path;

use dsync_core::cache::line_events::DirtyJournal;
use dsync_core::cache::losses::{LOST_MAX, Losses, LostKey, Note};
use dsync_core::cache::op::Key;
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::logs::NodeEvent;
use parking_lot::Mutex;

use self::file::NoteFile;
use crate::telemetry::wall_ms;

/// Maximum number of dirty keys of a node. When the view changes, the node must write all of them
/// in the remainder of its lease, about a second, or lose them. 2 000 is too many for a busy
/// machine.
static DIRTY_MAX: TunableLimit = TunableLimit::new("cache: dirty keys", 1, 250);
/// Size in bytes of one lost-key entry in a reply, excluding its key and node name.
const ENTRY_BYTES: usize = 40;

/// The journal of dirty keys and lost writes, and the file that persists it.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    kept: Mutex<JournalState>,
}

#[derive(Debug, Default)]
struct JournalState {
    losses: Losses,
    /// The journal file, or `None` if the journal is only kept in memory.
    file: Option<NoteFile>,
    /// Whether the journal is closed, so that no more keys may become dirty.
    closed: bool,
}

/// A handle through which one cache line records in the journal that its key is dirty.
#[derive(Debug)]
pub(crate) struct KeyJournal<'a>(pub(crate) &'a Journal, pub(crate) &'a Key);

impl DirtyJournal for KeyJournal<'_> {
    fn dirty(&mut self, version: u64) -> bool {
        self.0.try_record_dirty(self.1, version)
    }
}

impl Journal {
    /// Opens the file, and lists the keys that the previous run left dirty as possibly lost. A node
    /// without write-back creates no file.
    pub(crate) fn open(path: &Path, node: &str, writes_back: bool) -> Self {
        if !writes_back && !path.exists() {
            return Self::default();
        }
        let mut losses = Losses::default();
        let mut file = NoteFile::new(path);
        for note in &read_notes(&mut file, path) {
            losses.apply_note(note);
        }
        let keys = losses.mark_dirty_keys_possibly_lost(node, wall_ms());
        if keys > 0 {
            tracing::error!(
                event = %NodeEvent::ChangesLost,
                keys,
                "this node stopped before all acknowledged changes were stored: `dsctl cache \
                 lost` lists those that may be lost"
            );
        }
        file.rewrite(losses.notes());
        Self { kept: Mutex::new(JournalState { losses, file: Some(file), closed: false }) }
    }

    /// Records that the backing store may lack this version of the key and later ones. Returns
    /// false if it cannot be recorded, if there are too many dirty keys, or if the node stops.
    fn try_record_dirty(&self, key: &Key, version: u64) -> bool {
        // The journal and the list of losses hold only short keys.
        let Some(key) = key.as_name() else { return false };
        let note = Note::Dirty(key, version);
        let mut kept = self.kept.lock();
        if kept.closed || kept.losses.dirty_key_count() >= DIRTY_MAX.get() {
            return false;
        }
        let noted = kept.write(std::slice::from_ref(&note));
        if noted {
            kept.losses.apply_note(&note);
        }
        noted
    }

    /// Stops keys from becoming dirty, so that later changes are written through.
    pub(crate) fn close(&self) {
        self.kept.lock().closed = true;
    }

    /// Records that the backing store has the current value of the key.
    pub(crate) fn mark_clean(&self, key: &Key) {
        let Some(note) = key.as_name().map(Note::Clean) else { return };
        let mut kept = self.kept.lock();
        if kept.losses.apply_note(&note) {
            // If this write fails, the key may later be reported as lost although it was stored.
            kept.write(&[note]);
        }
    }

    /// Adds losses to the list. If there are too many, the oldest are dropped.
    pub(crate) fn record_losses(&self, lost: Vec<LostKey>) {
        let many = lost.len().saturating_sub(LOST_MAX);
        let notes: Vec<Note> = lost.into_iter().skip(many).map(Note::Lost).collect();
        let mut kept = self.kept.lock();
        // Write the records first: if this rewrites the file, the new list does not contain them
        // yet.
        kept.write(&notes);
        for note in &notes {
            kept.losses.apply_note(note);
        }
    }

    /// Returns the losses from index `from` that fit into `room` bytes, and whether more follow.
    pub(crate) fn page(&self, from: usize, room: usize) -> (Vec<LostKey>, bool) {
        let kept = self.kept.lock();
        let mut all = kept.losses.all().skip(from);
        let mut page = Vec::new();
        let mut left = room;
        for lost in all.by_ref() {
            let bytes = lost.key.as_str().len() + lost.node.len() + ENTRY_BYTES;
            if bytes > left && !page.is_empty() {
                return (page, true);
            }
            left = left.saturating_sub(bytes);
            page.push(lost.clone());
        }
        (page, false)
    }
}

/// Reads the records in the file, and logs read errors and invalid lines.
fn read_notes(file: &mut NoteFile, path: &Path) -> Vec<Note> {
    let path = path.display();
    match file.read() {
        Ok((notes, 0)) => notes,
        Ok((notes, bad)) => {
            tracing::warn!(
                %path,
                lines = bad,
                "the file of dirty keys has invalid lines: ignoring them"
            );
            notes
        }
        Err(error) => {
            tracing::error!(%path, %error, "cannot read the file of dirty keys");
            Vec::new()
        }
    }
}

impl JournalState {
    /// Appends lines, and rewrites the file if it has become long.
    fn write(&mut self, notes: &[Note]) -> bool {
        let Some(file) = &mut self.file else { return true };
        if self.losses.should_compact(file.line_count()) {
            file.rewrite(self.losses.notes());
        }
        file.append(notes)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;
    use std::path::PathBuf;

    use dsync_core::protocol::name::Name;

    use super::*;

    fn key(text: &str) -> Key {
        Key::parse("key", text).unwrap()
    }

    fn certain_loss(text: &str, version: u64) -> LostKey {
        LostKey {
            key: Name::parse("key", text).unwrap(),
            version,
            at_ms: 5,
            node: "n".to_owned(),
            certain: true,
        }
    }

    fn listed_losses(journal: &Journal) -> Vec<(String, u64, bool)> {
        let all = journal.page(0, usize::MAX).0.into_iter();
        all.map(|one| (one.key.to_string(), one.version, one.certain)).collect()
    }

    fn temp_journal_path() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data/cache-dirty.log");
        (dir, path)
    }

    #[test]
    fn dirty_keys_are_listed_as_possibly_lost_after_a_restart() {
        let (_dir, path) = temp_journal_path();
        let journal = Journal::open(&path, "n", true);
        assert!(
            journal.try_record_dirty(&key("a"), 4) && journal.try_record_dirty(&key("b\\\"ü"), 5)
        );
        assert!(journal.try_record_dirty(&key("c"), 6) && journal.try_record_dirty(&key("d"), 7));
        journal.mark_clean(&key("a"));
        journal.record_losses(vec![certain_loss("c", 9)]);
        assert_eq!(listed_losses(&journal), [("c".to_owned(), 9, true)]);
        let expected = [
            ("c".to_owned(), 9, true),
            ("b\\\"ü".to_owned(), 5, false),
            ("d".to_owned(), 7, false),
        ];
        for writes_back in [true, true, false] {
            let journal = Journal::open(&path, "n", writes_back);
            assert_eq!(listed_losses(&journal), expected, "and by those after it");
        }
    }

    #[test]
    fn long_list_of_losses_is_paginated() {
        let journal = Journal::default();
        for version in 0..100 {
            journal.record_losses(vec![certain_loss("a", version)]);
        }
        let mut seen = Vec::new();
        let mut more = true;
        let mut pages = 0;
        while more {
            let page;
            (page, more) = journal.page(seen.len(), 1_000);
            seen.extend(page.into_iter().map(|lost| lost.version));
            pages += 1;
        }
        assert_eq!((seen, pages), ((0..100).collect(), 5));
        assert_eq!(journal.page(100, 1_000), (Vec::new(), false));
        assert_eq!(journal.page(0, 0).0.len(), 1, "a page is never empty");
    }

    #[test]
    fn unreadable_journal_is_left_unchanged_and_refuses_dirty_keys() {
        let (_dir, path) = temp_journal_path();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = fs::File::create(&path).unwrap();
        file.set_len(2 << 30).unwrap();
        let journal = Journal::open(&path, "n", true);
        assert!(!journal.try_record_dirty(&key("a"), 1), "it is written through");
        assert_eq!(fs::metadata(&path).unwrap().len(), 2 << 30, "and left as it is");
    }

    #[test]
    fn write_through_node_creates_no_journal_file() {
        let (_dir, path) = temp_journal_path();
        let journal = Journal::open(&path, "n", false);
        journal.record_losses(vec![certain_loss("a", 1)]);
        assert_eq!(listed_losses(&journal).len(), 1);
        assert!(!path.exists());
    }

    #[test]
    fn valid_records_survive_a_truncated_or_corrupt_journal_tail() {
        let (_dir, path) = temp_journal_path();
        let journal = Journal::open(&path, "n", true);
        assert!(journal.try_record_dirty(&key("a"), 1) && journal.try_record_dirty(&key("b"), 2));
        drop(journal);
        let whole = fs::read(&path).unwrap();
        let first = whole.iter().position(|byte| *byte == b'\n').unwrap();
        for cut in 0..=whole.len() {
            fs::write(&path, &whole[..cut]).unwrap();
            let journal = Journal::open(&path, "n", true);
            // A line that lacks only its newline is still valid.
            let keys = usize::from(cut >= first) + usize::from(cut >= whole.len() - 1);
            assert_eq!(listed_losses(&journal).len(), keys, "cut at {cut}");
        }
        for garbage in
            [&[0_u8; 4_096][..], b"\xff\xfe\n{\"dirty\":3}\n\n", b"{\"dirty\":[\"c\",1", b"[]"]
        {
            fs::write(&path, [&whole, garbage].concat()).unwrap();
            let journal = Journal::open(&path, "n", true);
            assert!(journal.try_record_dirty(&key("d"), 3));
            drop(journal);
            let journal = Journal::open(&path, "n", true);
            assert_eq!(listed_losses(&journal).len(), 3, "after {garbage:?}");
        }
    }

    #[test]
    fn record_appended_after_a_torn_record_is_readable() {
        let (_dir, path) = temp_journal_path();
        let mut file = NoteFile::new(&path);
        file.read().unwrap();
        assert!(file.append(&[Note::Dirty(key("a").shortened(), 1)]));
        fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(b"{\"dir").unwrap();
        let mut file = NoteFile::new(&path);
        let (notes, bad) = file.read().unwrap();
        assert_eq!((notes.len(), bad), (1, 1));
        // Append without rewriting the file first, as happens when the disk is full.
        assert!(file.append(&[Note::Dirty(key("b").shortened(), 2)]));
        assert_eq!(NoteFile::new(&path).read().unwrap().0.len(), 2);
    }

    #[test]
    fn journal_file_stays_small_after_many_writes() {
        let (_dir, path) = temp_journal_path();
        let journal = Journal::open(&path, "n", true);
        assert!(journal.try_record_dirty(&key("stays"), 1));
        for version in 0..30_000 {
            assert!(journal.try_record_dirty(&key("k"), version));
            journal.mark_clean(&key("k"));
        }
        assert!(fs::metadata(&path).unwrap().len() < 300_000);
        assert_eq!(
            listed_losses(&Journal::open(&path, "n", true)),
            [("stays".to_owned(), 1, false)]
        );
    }

    #[test]
    fn keys_cannot_become_dirty_if_the_journal_is_unwritable_or_closed() {
        let (_dir, path) = temp_journal_path();
        let journal = Journal::open(&path, "n", true);
        assert!(journal.try_record_dirty(&key("a"), 1));
        let full = fs::OpenOptions::new().append(true).open("/dev/full").unwrap();
        let before = journal.kept.lock().file.as_mut().unwrap().swap_file_handle(full);
        assert!(!journal.try_record_dirty(&key("b"), 2), "the disk is full");
        journal.mark_clean(&key("a"));
        journal.kept.lock().file.as_mut().unwrap().swap_file_handle(before.unwrap());
        assert!(journal.try_record_dirty(&key("c"), 3), "it is not full any more");
        let listed = listed_losses(&Journal::open(&path, "n", true));
        assert_eq!(listed, [("a".to_owned(), 1, false), ("c".to_owned(), 3, false)], "a in vain");
        journal.close();
        assert!(!journal.try_record_dirty(&key("d"), 4), "the node stops");
        let nowhere = Journal::open(Path::new("/proc/none/cache-dirty.log"), "n", true);
        assert!(!nowhere.try_record_dirty(&key("a"), 1), "nor is there a file");
    }
}
