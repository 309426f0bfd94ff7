//! Compares the Raft log with a plain loop of append and fdatasync on the same disk, in one run.
//!
//! `cargo run --release -p dsd --example log_bench -- [FOLDER] [SLICES]`

#![expect(clippy::print_stdout, reason = "prints its result")]

use std::collections::VecDeque;
use std::error::Error;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dsd::raft::storage::fs::RealFs;
use dsd::raft::storage::log::{LogOptions, LogStore};
use dsd::raft::types::{Entry, EntryPayload, LogId, Proposal, TypeConfig};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use tokio::time::Instant;

type Failure = Box<dyn Error + Send + Sync>;

/// Size of one command, in bytes.
const SIZE: usize = 128;

/// How long each writer runs before the other one takes its turn.
const SLICE: Duration = Duration::from_millis(100);

/// Bytes that the plain loop writes per command, which is about what the Raft log writes.
const RECORD: usize = SIZE + 24;

/// The number of commands written, and the time spent writing them.
#[derive(Default)]
struct Tally {
    count: u32,
    took: Duration,
}

impl Tally {
    fn rate(&self) -> f64 {
        f64::from(self.count) / self.took.as_secs_f64()
    }
}

/// The baseline, which writes and syncs batches of records in a zero-filled file.
struct Plain {
    file: File,
    bytes: Vec<u8>,
    batch: u32,
    offset: u64,
    tally: Tally,
}

impl Plain {
    const SPACE: u64 = 64 << 20;

    fn new(path: &Path, batch: usize) -> Result<Self, Failure> {
        let file = File::create(path)?;
        let chunk = vec![0; 1 << 20];
        for start in (0..Self::SPACE).step_by(chunk.len()) {
            file.write_all_at(&chunk, start)?;
        }
        file.sync_all()?;
        let bytes = vec![7; RECORD * batch];
        Ok(Self { file, bytes, batch: u32::try_from(batch)?, offset: 0, tally: Tally::default() })
    }

    fn run(&mut self, time: Duration) -> Result<(), Failure> {
        let length = u64::try_from(self.bytes.len())?;
        let began = Instant::now();
        while began.elapsed() < time {
            if self.offset + length > Self::SPACE {
                self.offset = 0;
            }
            self.file.write_all_at(&self.bytes, self.offset)?;
            self.file.sync_data()?;
            self.offset += length;
            self.tally.count += self.batch;
        }
        self.tally.took += began.elapsed();
        Ok(())
    }
}

/// The Raft log under test. It keeps `outstanding` appends of one command each in flight.
struct Log {
    store: LogStore,
    outstanding: usize,
    index: u64,
    data: Bytes,
    tally: Tally,
}

impl Log {
    fn new(folder: &Path, outstanding: usize) -> Result<Self, Failure> {
        let store = LogStore::open(Arc::new(RealFs), folder, LogOptions::default())?;
        let data = Bytes::from(vec![7; SIZE]);
        Ok(Self { store, outstanding, index: 0, data, tally: Tally::default() })
    }

    async fn run(&mut self, time: Duration) -> Result<(), Failure> {
        let mut waiting = VecDeque::new();
        let began = Instant::now();
        while began.elapsed() < time {
            while waiting.len() < self.outstanding {
                let (sender, receiver) = TypeConfig::oneshot();
                self.store.append([self.entry()], IOFlushed::signal(sender)).await?;
                waiting.push_back(receiver);
                self.index += 1;
            }
            // Wait for the oldest append, then count the others that have completed too.
            if let Some(receiver) = waiting.pop_front() {
                receiver.await??;
                self.tally.count += 1;
            }
            while waiting.front_mut().is_some_and(|receiver| receiver.try_recv().is_ok()) {
                waiting.pop_front();
                self.tally.count += 1;
            }
        }
        self.tally.took += began.elapsed();
        for receiver in waiting {
            receiver.await??;
        }
        let purge = LogId::new_term_index(1, self.index.saturating_sub(1));
        Ok(self.store.purge(purge).await?)
    }

    fn entry(&self) -> Entry {
        let t_ms = self.index;
        let nonce = self.index;
        let data = self.data.clone();
        let payload = EntryPayload::Normal(Proposal { t_ms, nonce, data });
        Entry { log_id: LogId::new_term_index(1, self.index), payload }
    }
}

/// Runs both writers alternately in short slices, so that changes in disk speed affect them
/// equally.
async fn compare(folder: &Path, batch: usize, slices: u32) -> Result<(), Failure> {
    let path = folder.join("plain");
    let log = folder.join("log");
    let mut plain = Plain::new(&path, batch)?;
    let mut ours = Log::new(&log, batch)?;
    for _ in 0..slices {
        plain.run(SLICE)?;
        ours.run(SLICE).await?;
    }
    let base = plain.tally.rate();
    let rate = ours.tally.rate();
    let watch = ours.store.watch();
    let sync = watch.sync_latency();
    let per_sync = f64::from(ours.tally.count) / f64::from(u32::try_from(sync.total)?);
    println!(
        "{batch:4} outstanding: plain {base:9.0}/s, log {rate:9.0}/s, ratio {:.2}; \
         {per_sync:.0} per sync, sync p50 {:?}, p99 {:?}",
        rate / base,
        sync.p50,
        sync.p99
    );
    drop(ours);
    watch.closed().await;
    std::fs::remove_dir_all(log)?;
    Ok(std::fs::remove_file(path)?)
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let folder = arguments.next().unwrap_or_else(|| ".".to_owned());
    let slices: u32 = arguments.next().map_or(Ok(20), |text| text.parse())?;
    println!("{SIZE} bytes a command; {slices} slices of {SLICE:?} each, in turn");
    for batch in [1, 8, 64, 512] {
        compare(Path::new(&folder), batch, slices).await?;
    }
    Ok(())
}
