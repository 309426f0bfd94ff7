//! The driver of the Rust library.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use dsync::lock::{Acquire, LockError, LockGuard, Session, SessionOptions};
use dsync::queue::{
    Consumer, ConsumerOptions, Delivered, Failure, Job, Producer, PushAllError, QueueError, Status,
};
use dsync::{Client, Effect, Fault};
use dsync_core::lock::Mode;
use futures::future::join_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// The steps that the driver reads from stdin, one per line.
struct Steps(mpsc::Receiver<String>);

impl Steps {
    /// Prints `ready`, and waits for `go`.
    async fn begin() -> Self {
        let (sender, lines) = mpsc::channel(8);
        std::thread::spawn(move || {
            std::io::stdin().lines().try_for_each(|line| sender.blocking_send(line.unwrap()))
        });
        println!("ready");
        let mut this = Self(lines);
        this.next().await;
        this
    }

    async fn next(&mut self) -> Option<String> {
        self.0.recv().await
    }
}

pub(crate) async fn drive(step: &[&str]) {
    let variable = |name| std::env::var(name).ok();
    let setting = |name: &str| std::env::var(name.replace("DSCTL_ENDPOINTS", "NODES")).ok();
    let mut client = Client::from_vars(&setting).unwrap();
    if let Some(timeout) = variable("TIMEOUT") {
        client = client.timeout(seconds(&timeout));
    }
    let owner = variable("OWNER").unwrap();
    match *step {
        ["hold", lock, ttl, wait] => {
            let options = SessionOptions::new(owner).ttl(seconds(ttl));
            hold(&client, options, lock, &Acquire::exclusive().wait(seconds(wait))).await;
        }
        ["nest", mode, outer, inner, tasks] => {
            nest(&client, &owner, mode, [outer, inner], tasks.parse().unwrap()).await;
        }
        ["push", queue, payload] => push(&client, queue, Job::new(payload)).await,
        ["push", queue, payload, id] => {
            push(&client, queue, Job::new(payload).id(id).unwrap()).await;
        }
        ["batch", queue, count] => batch(&client, queue, count.parse().unwrap()).await,
        [how, queue, lease] => {
            let grace = Duration::from_secs(if how == "hurry" { 1 } else { 600 });
            let mut options = ConsumerOptions::new(owner).grace(grace);
            if lease != "-" {
                options = options.lease(seconds(lease));
            }
            work(Consumer::new(&client, queue, options).unwrap(), how).await;
        }
        _ => panic!("unknown step {step:?}"),
    }
}

fn seconds(text: &str) -> Duration {
    Duration::from_secs(text.parse().unwrap())
}

fn print_failure(fault: Option<&Fault>, error: &dyn Error) {
    let is_unknown = fault.is_some_and(|fault| fault.effect == Effect::Unknown);
    println!("failed {} {error}", if is_unknown { "unknown" } else { "none" });
}

fn print_lock_error(error: &LockError) {
    if let LockError::Fault(fault) = error {
        print_failure(Some(fault), error);
    } else if matches!(error, LockError::WouldBlock { .. } | LockError::Timeout) {
        println!("refused");
    } else {
        println!("lost {error}");
    }
}

async fn hold(client: &Client, options: SessionOptions, lock: &str, how: &Acquire) {
    let mut interrupt = signal(SignalKind::interrupt()).unwrap();
    let session = Session::open(client, options).await.unwrap();
    let mut steps = Steps::begin().await;
    let holding = async {
        let guard = session.acquire(lock, how).await?;
        println!("held {}", guard.token().0);
        run_steps_while_holding(&session, guard, &mut steps).await
    };
    let ended = tokio::select! {
        ended = holding => ended,
        _ = interrupt.recv() => {
            println!("cancelled");
            Ok(None)
        }
    };
    ended.as_ref().err().inspect(|error| print_lock_error(error));
    while steps.next().await.as_deref() == Some("copy") {
        let error = ended.as_ref().unwrap_err();
        let copy: Box<dyn Error + Send + Sync> = Box::new(error.clone());
        let printed = std::thread::spawn(move || copy.to_string()).join().unwrap();
        assert_eq!(printed, error.to_string());
        println!("copied");
    }
}

/// Runs the steps from stdin while holding the lock. Returns the guard of a second acquisition, if
/// there was one.
async fn run_steps_while_holding(
    session: &Session,
    guard: LockGuard,
    steps: &mut Steps,
) -> Result<Option<LockGuard>, LockError> {
    let mut second = None;
    let mut is_lost = false;
    loop {
        let step = tokio::select! {
            biased;
            step = steps.next() => step,
            _ = guard.lost(), if !is_lost => {
                println!("lost");
                is_lost = true;
                continue;
            }
        };
        match step.as_deref() {
            Some("check") => println!("{}", if guard.is_valid() { "valid" } else { "lost" }),
            Some("second") => {
                let session = session.clone();
                let lock = guard.name().to_string();
                let task = async move { session.acquire(&lock, &Acquire::exclusive()).await };
                let other = tokio::spawn(task).await.unwrap()?;
                println!("held {}", other.token().0);
                second = Some(other);
            }
            Some("release") => {
                guard
                    .release()
                    .await
                    .map_or_else(|error| print_lock_error(&error), |()| println!("released"));
                return Ok(second);
            }
            _ => return Ok(second),
        }
    }
}

async fn nest(client: &Client, owner: &str, mode: &str, [outer, inner]: [&str; 2], tasks: usize) {
    let mode = match mode {
        "shared" => Mode::Shared,
        "permits" => Mode::Permits { take: 1, of: 2 },
        _ => Mode::Exclusive,
    };
    // Requests of one session are nested if they name the same owner.
    let mut how = Acquire::mode(mode).wait(Duration::from_secs(600));
    how.owner = Some(owner.to_owned());
    let open = async || Session::open(client, SessionOptions::new(owner)).await.unwrap();
    let session = open().await;
    let mut steps = Steps::begin().await;
    let guard = session.acquire(outer, &how).await.unwrap();
    println!("held");
    steps.next().await;
    let enter = async |task| {
        let session = if task == 0 { session.clone() } else { open().await };
        match session.acquire(inner, &how).await {
            Ok(guard) => {
                println!("entered");
                await_gate().await;
                guard.release().await.unwrap();
            }
            Err(LockError::Deadlock(_)) => println!("deadlock"),
            Err(error) => print_lock_error(&error),
        }
    };
    join_all((0..tasks).map(enter)).await;
    guard.release().await.unwrap();
    println!("released");
}

async fn await_gate() {
    while !Path::new("gate").exists() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn print_push_error(error: &QueueError) {
    print_failure(if let QueueError::Fault(fault) = error { Some(fault) } else { None }, error);
}

async fn push(client: &Client, queue: &str, job: Job) {
    let producer = Producer::new(client, queue).unwrap();
    let mut steps = Steps::begin().await;
    loop {
        producer
            .push(&job)
            .await
            .map_or_else(|error| print_push_error(&error), |_| println!("pushed"));
        if steps.next().await.is_none() {
            return;
        }
    }
}

async fn batch(client: &Client, queue: &str, count: usize) {
    let jobs: Vec<Job> = (0..count).map(|_| Job::new("ok")).collect();
    Steps::begin().await;
    match Producer::new(client, queue).unwrap().push_many(&jobs).await {
        Ok(_) => println!("pushed"),
        Err(PushAllError { pushed, .. })
            if pushed.iter().any(|one| one.status == Status::Created) =>
        {
            println!("partly");
        }
        Err(PushAllError { error, .. }) => print_push_error(&error),
    }
}

async fn work(consumer: Consumer, how: &str) {
    let mut stop = signal(SignalKind::terminate()).unwrap();
    let stopper = consumer.clone();
    tokio::spawn(async move {
        stop.recv().await;
        stopper.shutdown();
        stop.recv().await;
        stopper.shutdown_now();
    });
    Steps::begin().await;
    let handler = |job: Delivered| {
        println!("started");
        assert_ne!(job.payload(), b"quit", "before there is a future");
        handle(job)
    };
    match how {
        "drain" | "defer" => match consumer.drain(handler).await {
            #[expect(clippy::exit, reason = "the exit code is the driver's answer")]
            Err(QueueError::JobsFailed { dead, .. }) => {
                std::process::exit(if dead > 0 { 82 } else { 75 })
            }
            other => other.unwrap(),
        },
        _ => consumer.run(handler).await.unwrap(),
    }
}

async fn handle(job: Delivered) -> Result<(), Failure> {
    match job.payload() {
        b"gate" => await_gate().await,
        b"fail" => return Err(Failure::retry(format!("{}\0\n+&%zz broken", "é☃".repeat(2_000)))),
        b"flaky" if std::fs::create_dir("flaky").is_ok() => return Err(Failure::retry("flaky")),
        b"crash" => panic!("in the future"),
        _ => tokio::task::yield_now().await,
    }
    println!("ended");
    Ok(())
}
