//! Reference implementations of W-TinyLFU and LRU that follow the papers, for entries of equal
//! size. They use ordered maps and exact counts, and share no code or layout with the shard.

use std::collections::BTreeMap;

/// The value at which use counts saturate, like the sketch's 4-bit counters.
const COUNT_MAX: u32 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Region {
    Window,
    Probation,
    Protected,
}

/// A reference W-TinyLFU. It stores each key's segment, and the time of its last use or move.
#[derive(Debug)]
pub(crate) struct SlowLfu {
    places: BTreeMap<u64, (Region, u64)>,
    window: BTreeMap<u64, u64>,
    probation: BTreeMap<u64, u64>,
    protected: BTreeMap<u64, u64>,
    counts: BTreeMap<u64, u32>,
    samples: usize,
    clock: u64,
    window_max: usize,
    main_max: usize,
    protected_max: usize,
}

impl SlowLfu {
    pub(crate) fn new(capacity: usize) -> Self {
        let window_max = (capacity / 100).max(1);
        let main_max = capacity - window_max;
        Self {
            places: BTreeMap::new(),
            window: BTreeMap::new(),
            probation: BTreeMap::new(),
            protected: BTreeMap::new(),
            counts: BTreeMap::new(),
            samples: 0,
            clock: 0,
            window_max,
            main_max,
            protected_max: main_max * 8 / 10,
        }
    }

    /// Looks up a key, and inserts it on a miss. Returns true on a hit.
    pub(crate) fn access(&mut self, key: u64) -> bool {
        self.record_use(key);
        match self.places.get(&key).map(|(place, _)| *place) {
            Some(Region::Window) => self.put(key, Region::Window),
            Some(Region::Protected) => self.put(key, Region::Protected),
            Some(Region::Probation) => {
                self.put(key, Region::Protected);
                if self.protected.len() > self.protected_max {
                    let oldest = *self.protected.first_key_value().unwrap().1;
                    self.put(oldest, Region::Probation);
                }
            }
            None => {
                self.put(key, Region::Window);
                self.make_room();
                return false;
            }
        }
        true
    }

    fn make_room(&mut self) {
        if self.window.len() <= self.window_max {
            return;
        }
        let candidate = *self.window.first_key_value().unwrap().1;
        if self.probation.len() + self.protected.len() < self.main_max {
            self.put(candidate, Region::Probation);
            return;
        }
        let victim = self.probation.first_key_value().or(self.protected.first_key_value());
        let victim = *victim.unwrap().1;
        if self.use_count(candidate) > self.use_count(victim) {
            self.drop(victim);
            self.put(candidate, Region::Probation);
        } else {
            self.drop(candidate);
        }
    }

    fn put(&mut self, key: u64, place: Region) {
        self.drop(key);
        self.clock += 1;
        self.places.insert(key, (place, self.clock));
        let clock = self.clock;
        self.segment(place).insert(clock, key);
    }

    fn drop(&mut self, key: u64) {
        if let Some((place, time)) = self.places.remove(&key) {
            self.segment(place).remove(&time);
        }
    }

    fn segment(&mut self, place: Region) -> &mut BTreeMap<u64, u64> {
        match place {
            Region::Window => &mut self.window,
            Region::Probation => &mut self.probation,
            Region::Protected => &mut self.protected,
        }
    }

    fn use_count(&self, key: u64) -> u32 {
        self.counts.get(&key).copied().unwrap_or(0)
    }

    fn record_use(&mut self, key: u64) {
        let count = self.counts.entry(key).or_default();
        *count = (*count + 1).min(COUNT_MAX);
        self.samples += 1;
        if self.samples >= (self.window_max + self.main_max) * 10 {
            for count in self.counts.values_mut() {
                *count /= 2;
            }
            self.counts.retain(|_, count| *count > 0);
            self.samples /= 2;
        }
    }
}

/// A reference LRU that orders keys by the time of their last use. It is fast enough for long
/// traces.
#[derive(Debug)]
pub(crate) struct LongLru {
    times: BTreeMap<u64, u64>,
    keys: BTreeMap<u64, u64>,
    clock: u64,
    capacity: usize,
}

impl LongLru {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { times: BTreeMap::new(), keys: BTreeMap::new(), clock: 0, capacity }
    }

    /// Looks up a key, and inserts it on a miss. Returns true on a hit.
    pub(crate) fn access(&mut self, key: u64) -> bool {
        self.clock += 1;
        let before = self.times.insert(key, self.clock);
        self.keys.insert(self.clock, key);
        if let Some(time) = before {
            self.keys.remove(&time);
        } else if self.keys.len() > self.capacity {
            let (_, oldest) = self.keys.pop_first().unwrap();
            self.times.remove(&oldest);
        }
        before.is_some()
    }
}
