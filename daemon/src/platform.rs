//! Wraps the system calls that exist only on Linux, with substitutes for macOS.

pub(crate) use self::current::{
    OPEN_FILES_MAX, drop_from_page_cache, lower_thread_priority, own_executable, physical_memory,
    with_user_timeout,
};

#[cfg(target_os = "linux")]
mod current {
    use std::fs::File;
    use std::path::PathBuf;
    use std::time::Duration;

    use redis::io::tcp::TcpSettings;
    use rustix::fs::{Advice, fadvise};

    /// The highest limit of open files to ask for, besides the hard limit.
    pub(crate) const OPEN_FILES_MAX: Option<u64> = None;

    /// Returns the machine's memory in bytes.
    pub(crate) fn physical_memory() -> Option<u64> {
        let system = rustix::system::sysinfo();
        u64::try_from(u128::from(system.totalram) * u128::from(system.mem_unit)).ok()
    }

    /// Returns a path to the running program, which stays valid if an upgrade replaces its file.
    pub(crate) fn own_executable() -> PathBuf {
        PathBuf::from("/proc/self/exe")
    }

    /// Sets the niceness of the calling thread only.
    pub(crate) fn lower_thread_priority(niceness: i32) {
        if let Err(error) = rustix::process::setpriority_process(None, niceness) {
            tracing::debug!(%error, "cannot lower the priority of a background thread");
        }
    }

    /// Asks the kernel to read the file from the disk next time. Some file systems ignore that.
    pub(crate) fn drop_from_page_cache(file: &File) {
        fadvise(file, 0, None, Advice::DontNeed).unwrap_or_default();
    }

    /// Makes a connection fail once its data has not been acknowledged for `timeout`.
    pub(crate) fn with_user_timeout(settings: TcpSettings, timeout: Duration) -> TcpSettings {
        settings.set_user_timeout(timeout)
    }
}

#[cfg(not(target_os = "linux"))]
mod current {
    use std::fs::File;
    use std::path::PathBuf;
    use std::process::Command;
    use std::time::Duration;

    use redis::io::tcp::TcpSettings;

    /// `OPEN_MAX`. macOS reports no hard limit, but may refuse a soft limit above this.
    pub(crate) const OPEN_FILES_MAX: Option<u64> = Some(10_240);

    pub(crate) fn physical_memory() -> Option<u64> {
        let output = Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok()?;
        str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
    }

    pub(crate) fn own_executable() -> PathBuf {
        std::env::current_exe().unwrap_or_else(|_| PathBuf::from("dsd"))
    }

    /// Does nothing, because `setpriority` would slow down the whole process.
    pub(crate) const fn lower_thread_priority(_niceness: i32) {}

    pub(crate) const fn drop_from_page_cache(_file: &File) {}

    /// Returns the settings unchanged, because macOS has no TCP user timeout. Keep-alives and
    /// request timeouts still detect a dead server.
    pub(crate) const fn with_user_timeout(
        settings: TcpSettings,
        _timeout: Duration,
    ) -> TcpSettings {
        settings
    }
}
