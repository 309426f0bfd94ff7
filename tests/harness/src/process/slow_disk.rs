//! Delays the syncs of a real node, or blocks its lookups of files, with a preloaded library.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::Node;

/// The C source of the preloaded library. It rereads the delay while it waits, so that a test can
/// end a hang.
const SOURCE: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long delay_ms(void) {
  long ms = 0;
  FILE *file = fopen(getenv("SYNC_DELAY_FILE"), "re");
  if (file && fscanf(file, "%ld", &ms) != 1) ms = 0;
  if (file) fclose(file);
  return ms;
}

static long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static int delayed(long call, int file) {
  long start = now_ms();
  while (now_ms() - start < delay_ms()) usleep(10000);
  return syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }
int fdatasync(int file) { return delayed(SYS_fdatasync, file); }

/* Rust asks for the metadata of an open file with an empty path, which is not a lookup. */
int statx(int dir, const char *path, int flags, unsigned mask, void *result) {
  if (path && path[0] == '/' && strncmp(path, "/proc/", 6) && strncmp(path, "/sys/", 5))
    while (access(getenv("LOOKUP_HANG_FILE"), F_OK) == 0) usleep(10000);
  return syscall(SYS_statx, dir, path, flags, mask, result);
}
"#;

/// Controls the speed of one node's disk.
#[derive(Debug)]
pub struct SlowDisk(PathBuf);

impl SlowDisk {
    /// Preloads the library into the node, starting with its next start. The disk stays fast until
    /// [`delay`](Self::delay) is called.
    pub fn attach(node: &mut Node) -> Self {
        let [source, library, delay] =
            ["c", "so", "delay"].map(|it| node.env_file.with_extension(it));
        fs::write(&source, SOURCE).expect("the folder is writable");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source);
        assert!(compiler.status().expect("cc exists, because it links Rust").success());
        let hang = delay.with_extension("hang");
        for (name, path) in
            [("LD_PRELOAD", &library), ("SYNC_DELAY_FILE", &delay), ("LOOKUP_HANG_FILE", &hang)]
        {
            node.environment.push((name.to_owned(), path.display().to_string()));
        }
        Self(delay)
    }

    /// Makes every sync take this many milliseconds longer.
    pub fn delay(&self, ms: u64) {
        fs::write(&self.0, ms.to_string()).expect("the folder is writable");
    }

    /// Blocks every sync until the next call of [`delay`](Self::delay).
    pub fn hang(&self) {
        self.delay(3_600_000);
    }

    /// Blocks every lookup of a file by its path from now on, as a network file system does whose
    /// server is gone. Open files keep working.
    pub fn hang_lookups(&self) {
        fs::write(self.0.with_extension("hang"), "").expect("the folder is writable");
    }
}
