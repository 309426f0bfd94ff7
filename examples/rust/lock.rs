//! Acquires a lock, works while holding it, and releases it:
//!
//! ```text
//! cargo run --example lock -- 127.0.0.1:8001,127.0.0.1:8002 deploy/prod
//! ```
#![expect(clippy::print_stdout, reason = "an example talks to its reader")]

use std::error::Error;
use std::time::Duration;

use dsync::Client;
use dsync::lock::{Acquire, FencingGuard, Session, SessionOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let endpoints = args.next().unwrap_or_else(|| "127.0.0.1:8001,127.0.0.1:8002".to_owned());
    let lock = args.next().unwrap_or_else(|| "deploy/prod".to_owned());
    let client = Client::connect(&endpoints)?;

    let session = Session::open(&client, SessionOptions::new("example")).await?;
    let how = Acquire::exclusive().wait(Duration::from_secs(20));
    println!("waiting for {lock}");
    let guard = session.acquire(&lock, &how).await?;
    println!("{lock} is ours; our fencing token is {}", guard.token().0);

    // Represents the protected resource, which checks the fencing token before every write.
    let resource = FencingGuard::new();
    tokio::select! {
        () = work(&resource, guard.token()) => println!("done"),
        loss = guard.lost() => println!("stopped: {loss:?}"),
    }

    guard.release().await?;
    Ok(session.close().await?)
}

async fn work(resource: &FencingGuard, token: dsync::lock::Token) {
    for step in 1..=3 {
        match resource.check(token) {
            Ok(()) => println!("step {step}"),
            Err(stale) => return println!("{stale}"),
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}
