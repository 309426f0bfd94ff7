//! Sets a key, reads it through another node, updates it conditionally, and increments a counter:
//!
//! ```text
//! cargo run --example cache -- 127.0.0.1:7001 127.0.0.1:7002
//! ```
#![expect(clippy::print_stdout, reason = "an example talks to its reader")]

use std::error::Error;
use std::time::Duration;

use dsync::Client;
use dsync::cache::{CacheClient, CacheError, Read, Set};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let mut node = |default: &str| Client::connect(args.next().as_deref().unwrap_or(default));
    let here = CacheClient::new(&node("127.0.0.1:7001")?);
    let there = CacheClient::new(&node("127.0.0.1:7002")?);

    let set = Set::new("ada").ttl(Duration::from_secs(60)).tag("examples")?;
    let changed = here.set("example/user", &set).await?;
    println!("set at {}: version {}", changed.served_by, changed.version);
    // Every node returns the acknowledged value, or a newer one.
    let read = there.get("example/user").await?;
    print_read(&read);
    print_read(&there.get("example/user").await?);

    // The version condition keeps this write from overwriting another client's change.
    match here.set("example/user", Set::new("bob").if_version(read.version)).await {
        Ok(changed) => println!("changed: version {}", changed.version),
        Err(CacheError::Unmet { version, .. }) => println!("somebody was faster: {version:?}"),
        Err(other) => return Err(other.into()),
    }
    print_read(&there.get("example/user").await?);

    println!("visits: {}", increment_with_retry(&here, "example/visits").await?);
    println!("{} keys deleted", there.invalidate_prefix("example/").await?);
    Ok(())
}

/// Increments a counter, and retries with the same request id if the reply is lost.
///
/// The retry is applied at most once, provided that no other client changes the counter. If others
/// do, the outcome of the first attempt cannot be determined.
async fn increment_with_retry(cache: &CacheClient, key: &str) -> Result<i64, CacheError> {
    match cache.increment(key, 1).await {
        Err(CacheError::Unknown { request_id, fault }) => {
            println!("once more: {fault}");
            Ok(cache.clone().under(request_id).increment(key, 1).await?.number)
        }
        other => Ok(other?.number),
    }
}

fn print_read(read: &Read) {
    let text = read.as_bytes().map(String::from_utf8_lossy);
    println!("{} has {text:?}, version {}, {:?}", read.served_by, read.version, read.source);
}
