//! Reads the operator's certificates again when their files change, as cert-manager and certbot expect.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::config::TlsFiles;
use dsync_core::problem::{CheckId, Problem};
use dsync_ops::human;
use parking_lot::Mutex;

use super::{Security, read_tls_files};
use crate::task::run_blocking;
use crate::telemetry::wall_ms;

/// Interval at which the certificate files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The files of `TLS_CA`, `TLS_CERT` and `TLS_KEY`.
#[derive(Debug)]
pub(super) struct Reloaded {
    files: TlsFiles,
    /// Hash of the files' contents at startup.
    first: u64,
    /// Why the files' current contents were rejected, if they were.
    refused: Mutex<Option<String>>,
}

impl Reloaded {
    pub(super) fn new(files: TlsFiles) -> Self {
        Self { first: hash_contents(&files), files, refused: Mutex::default() }
    }
}

/// Hashes the contents of the files. Modification times would miss a swapped symlink, which is how
/// Kubernetes updates a secret.
fn hash_contents(files: &TlsFiles) -> u64 {
    let all =
        [&files.ca, &files.cert, &files.key].map(|file| std::fs::read(file).unwrap_or_default());
    xxhash_rust::xxh3::xxh3_64(&all.concat())
}

impl Security {
    /// Reloads the certificate files whenever they change, and never returns. Files that do not
    /// match each other are ignored, because an update may be half done.
    pub(super) async fn watch_certificate_files(self: &Arc<Self>) {
        let Some(Reloaded { first, .. }) = &self.files else {
            return std::future::pending().await;
        };
        let mut used = *first;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let this = Arc::clone(self);
            used = run_blocking(move || this.reload_if_changed(used)).await.unwrap_or(used);
        }
    }

    /// Reloads the files unless their hash is `used`. Returns the hash of the files in use.
    fn reload_if_changed(&self, used: u64) -> u64 {
        let Some(Reloaded { files, refused, .. }) = &self.files else { return used };
        let now = hash_contents(files);
        let why = if now == used { None } else { self.reload(files).err() };
        let before = std::mem::replace(&mut *refused.lock(), why.clone());
        let Some(why) = why else { return now };
        if before.as_ref() != Some(&why) {
            tracing::warn!("{why}; the earlier certificates stay in use");
        }
        used
    }

    fn reload(&self, files: &TlsFiles) -> Result<(), String> {
        let (trust, me, member) = read_tls_files(files, &self.member, &self.roles)?;
        if member != self.member {
            return Err(format!("TLS_CERT: {} names {member}, not {}", files.cert, self.member));
        }
        self.me.renew_trust(trust);
        self.me.renew(me);
        tracing::info!("TLS_CA, TLS_CERT and TLS_KEY were read again");
        Ok(())
    }

    /// Returns the seconds until the first certificate in this node's chain expires. The result is
    /// negative if one has expired.
    pub fn seconds_until_certificate_expiry(&self) -> Option<i64> {
        Some(self.me.validity()?.0.1.cast_signed() - (wall_ms() / 1_000).cast_signed())
    }

    /// Returns a problem if the operator-provided certificate or its CA expires soon or has
    /// expired.
    pub fn certificate_expiry_problem(&self) -> Option<Problem> {
        let (TlsFiles { cert, ca, .. }, ((from, until), place)) =
            (&self.files.as_ref()?.files, self.me.validity()?);
        let which = if place == 0 {
            format!("{cert} (TLS_CERT)")
        } else {
            format!("the CA of {cert} (in that file, or in TLS_CA {ca})")
        };
        Problem::certificate_expiry(
            &which,
            &human::format_utc(until * 1_000),
            from,
            until,
            wall_ms() / 1_000,
        )
    }

    /// Returns a problem if the certificate files have changed but cannot be used, because the next
    /// startup would fail.
    pub fn problem(&self) -> Option<Problem> {
        let why = self.files.as_ref()?.refused.lock().clone()?;
        Some(
            Problem::warning(CheckId::SuspiciousSettings, why)
                .fix("correct that file; the earlier certificates stay in use"),
        )
    }
}
