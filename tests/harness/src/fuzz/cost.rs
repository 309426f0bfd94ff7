//! Checks that the time and memory spent on a fuzz input are proportional to its size.
//!
//! Superlinear costs show only with long inputs, which a fuzzer would not find. So `«N:text»` in an
//! input expands to N copies of the text, and a `§` in the text to the number of the copy.

use std::time::Duration;

pub use peak_alloc::PeakAlloc as Meter;
use rustix::time::{ClockId, clock_gettime};

use super::Target;

const MIB: usize = 1024 * 1024;
/// Maximum length of an input after expansion.
const EXPANDED_MAX: usize = MIB / 4;

/// The time and memory used to process one input.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    length: usize,
    memory: usize,
    /// The memory that the target may use regardless of the input's length.
    granted: usize,
    time: Duration,
    /// The time that the target may use regardless of the input's length.
    granted_time: Duration,
}

impl Target {
    /// Runs the target on an input, and returns the cost. Memory is counted only in a program whose
    /// allocator is the [`Meter`].
    pub fn run(&self, bytes: &[u8]) -> Cost {
        let processor_time = || {
            Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("it is not negative")
        };
        let input = expand_repeats(bytes);
        Meter.reset_peak_usage();
        let memory = Meter.current_usage();
        let time = processor_time();
        (self.read)(&input);
        let (granted, granted_ms) = match self.name {
            // A Redis transaction may hold 32 MiB of commands and another 32 MiB of replies.
            "redis_commands" => (80 * MIB, 500),
            // A script is stopped after a second, or at 64 MiB in Lua or in one buffer, which grows by doubling.
            "script_libraries" => (200 * MIB, 1_500),
            _ => (8 * MIB, 500),
        };
        Cost {
            length: input.len(),
            memory: Meter.peak_usage().saturating_sub(memory),
            granted,
            granted_time: Duration::from_millis(granted_ms),
            time: processor_time().saturating_sub(time),
        }
    }
}

impl Cost {
    /// Returns whether the memory used is proportional to the input's length.
    pub const fn has_fair_memory(&self) -> bool {
        self.memory <= self.granted + 100 * self.length
    }

    /// Returns whether the CPU time is proportional to the input's length. The limit allows for a
    /// fuzzing build, which is ten times slower.
    pub fn has_fair_time(&self) -> bool {
        self.time.as_micros()
            <= self.granted_time.as_micros() + 40 * u128::try_from(self.length).unwrap_or(0)
    }
}

fn split<'a>(bytes: &'a [u8], mark: &str) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(mark.len()).position(|window| window == mark.as_bytes())?;
    Some((bytes.get(..at)?, bytes.get(at + mark.len()..)?))
}

fn expand_repeats(mut rest: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some((before, after)) = split(rest, "«")
        && let Some((inside, after)) = split(after, "»")
        && let Some((times, text)) = split(inside, ":")
    {
        all.extend(before);
        let numbered = split(text, "§");
        let times = String::from_utf8_lossy(times).parse();
        for number in 0..times.unwrap_or(1_usize) {
            if text.is_empty() || all.len() > EXPANDED_MAX {
                break;
            }
            match numbered {
                Some((head, tail)) => {
                    all.extend([head, number.to_string().as_bytes(), tail].concat());
                }
                None => all.extend(text),
            }
        }
        rest = after;
    }
    all.extend(rest);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeat_markers_expand_up_to_the_size_limit() {
        assert_eq!(expand_repeats("a«3:k§,»b«2:x»«".as_bytes()), "ak0,k1,k2,bxx«".as_bytes());
        assert!(expand_repeats("«99999999999:ab»".as_bytes()).len() <= EXPANDED_MAX + 2);
    }
}
