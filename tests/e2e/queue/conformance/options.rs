//! Job options, and the queue settings that supply their defaults.

use std::time::{Duration, SystemTime};

use dsync::CallOptions;
use dsync::api::QueueRequest;
use dsync::lock::Token;
use dsync::queue::{Backoff, IfExists, Job, QueueError, Rate, Settings, State, Status};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, JobId, Limits, NewJob, Pushed, Query, QueryResult, Settled};
use dsync_core::schedule::{Missed, Schedule, ScheduleChange, ScheduleRequest, Timing};

use super::cluster::{Deployment, LONG, NONE, SOON};
use super::library::{Library, job};

pub(crate) async fn if_exists_decides_what_a_push_with_an_existing_id_does(place: &Deployment) {
    let it = Library::for_deployment(place);
    let push = async |mode, payload| it.push(job("a", payload).if_exists(mode)).await;
    assert_eq!(push(IfExists::Refuse, "first").await, Status::Created);
    assert_eq!(push(IfExists::Keep, "lost").await, Status::Duplicate(State::Ready));
    let refused = [job("a", "lost").if_exists(IfExists::Refuse), job("b", "").delay(LONG)];
    let error = it.producer.push_many(&refused).await.unwrap_err();
    assert!(matches!(error.error, QueueError::Exists { state: State::Ready, .. }), "{error}");
    assert_eq!(error.pushed[1].status, Status::Created);
    assert_eq!(push(IfExists::Replace, "second").await, Status::Replaced);
    check_push_while_job_is_leased(&it).await;
    check_push_after_job_has_ended(&it).await;
}

async fn check_push_while_job_is_leased(it: &Library) {
    let push = async |mode, payload| it.push(job("a", payload).if_exists(mode)).await;
    let running = it.pop_expecting("a").await;
    assert_eq!(running.payload(), b"second");
    assert_eq!(push(IfExists::Replace, "lost").await, Status::Follows);
    assert_eq!(push(IfExists::Again, "third").await, Status::Replaced);
    assert!(it.has_none_ready().await, "never beside the one that runs");
    running.ack().await.unwrap();
    let follower = it.pop_expecting("a").await;
    assert_eq!((follower.payload(), follower.attempt()), (&b"third"[..], 1));
    follower.reject("no").await.unwrap();
}

async fn check_push_after_job_has_ended(it: &Library) {
    let push = async |mode, payload| it.push(job("a", payload).if_exists(mode)).await;
    assert_eq!(push(IfExists::Keep, "lost").await, Status::Duplicate(State::Dead));
    assert_eq!(push(IfExists::Again, "fourth").await, Status::Created);
    it.pop_expecting("a").await.ack().await.unwrap();
    assert_eq!(push(IfExists::Keep, "lost").await, Status::Duplicate(State::Done));
    assert_eq!(push(IfExists::Replace, "fifth").await, Status::Created);
}

pub(crate) async fn replacing_a_delayed_job_restarts_its_delay(place: &Deployment) {
    let it = Library::for_deployment(place);
    let debounced = |payload, delay| job("a", payload).delay(delay).if_exists(IfExists::Replace);
    it.push(debounced("first", LONG)).await;
    assert_eq!(it.push(debounced("second", LONG * 10)).await, Status::Replaced);
    assert!(Duration::from_millis(it.details("a").await.view.time_ms) > LONG * 9);
    it.push(debounced("last", Duration::from_millis(100))).await;
    assert_eq!(it.pop_expecting("a").await.payload(), b"last");
    assert_eq!(place.at(0).counts().await, [0, 0, 1, 0]);
}

pub(crate) async fn jobs_can_be_delayed_by_a_year_or_until_an_absolute_time(place: &Deployment) {
    const YEAR: Duration = Duration::from_hours(365 * 24);
    let it = Library::for_deployment(place);
    it.push(job("delay", "").delay(YEAR)).await;
    it.push(job("instant", "").at(SystemTime::now() + YEAR)).await;
    for id in ["delay", "instant"] {
        let left = Duration::from_millis(it.details(id).await.view.time_ms);
        assert!(left.abs_diff(YEAR) < LONG, "{id}: {left:?}");
    }
    let soon = SystemTime::now() + Duration::from_millis(700);
    for id in ["c", "a", "b"] {
        it.push(job(id, "").at(soon)).await;
    }
    for id in ["c", "a", "b"] {
        it.pop_expecting(id).await.ack().await.unwrap();
    }
    assert!(it.has_none_ready().await);
}

pub(crate) async fn queue_settings_supply_the_options_that_a_job_omits(place: &Deployment) {
    let it = Library::for_deployment(place);
    it.queue.create().await.unwrap();
    assert_eq!(place.at(0).counts().await, [0; 4], "it exists while it is empty");
    let backoff = Backoff { base_ms: 7_000, max_ms: 9_000 };
    let settings = Settings {
        lease_ms: Some(90_000),
        max_attempts: Some(2),
        backoff: Some(backoff),
        ..Settings::default()
    };
    it.queue.configure(settings).await.unwrap();
    it.queue.create().await.unwrap();
    assert_eq!(it.queue.settings().await.unwrap(), settings);
    it.push(Job::new("").id("plain").unwrap()).await;
    it.push(job("own", "").max_attempts(5)).await;
    let plain = it.details("plain").await;
    let own = it.details("own").await;
    assert_eq!((plain.view.max_attempts, plain.backoff), (2, backoff));
    assert_eq!((own.view.max_attempts, own.backoff.base_ms), (5, 0));
    assert_eq!(it.pop_expecting("plain").await.lease(), Duration::from_secs(90));
}

/// Returns a job with a value of its own for each option that lasts beyond the push.
fn job_with_all_options() -> NewJob {
    NewJob {
        id: JobId::parse("a").unwrap(),
        payload: b"all".to_vec(),
        priority: 7,
        max_attempts: 3,
        backoff: Backoff { base_ms: 4_000, max_ms: 5_000 },
        ttl_ms: 600_000,
        headers: vec![("kind".to_owned(), "report".to_owned())],
        group: Some(Name::parse("group", "ada").unwrap()),
        timeout_ms: 70_000,
        retention_ms: Some(80_000),
        redrive_ttl_ms: 900_000,
        ..NewJob::default()
    }
}

/// Takes the next job, and asserts that it has the options of [`job_with_all_options`].
async fn assert_next_job_has_all_options(it: &Library) {
    let sent = job_with_all_options();
    let running = it.consumer.next(SOON).await.unwrap().expect("a job");
    let got = it.details(running.id().as_str()).await;
    assert_eq!((got.view.payload, got.view.priority), (sent.payload, sent.priority));
    assert_eq!((got.view.max_attempts, got.backoff), (sent.max_attempts, sent.backoff));
    assert!(got.view.headers.starts_with(&sent.headers), "{:?}", got.view.headers);
    assert_eq!((got.group, got.timeout_ms), (sent.group, sent.timeout_ms));
    assert_eq!((got.retention_ms, got.ttl_ms), (sent.retention_ms, sent.redrive_ttl_ms));
    assert!(got.ttl_left_ms.is_some_and(|left| left <= sent.ttl_ms), "{:?}", got.ttl_left_ms);
}

pub(crate) async fn a_successor_keeps_the_options_of_its_push(place: &Deployment) {
    let (it, user) = (Library::for_deployment(place), place.at(0));
    it.push(job("a", "first")).await;
    let running = it.pop_expecting("a").await;
    let next = NewJob { if_exists: IfExists::Again, ..job_with_all_options() };
    assert_eq!(user.push([next.clone()]).await, [Pushed::Follows]);

    // An export reads the successor with this query.
    let query = Query::Successor { queue: user.queue().clone(), id: next.id.clone(), backup: None };
    let QueryResult::Successor(Some(stored)) = user.query(query).await else { panic!("none") };
    assert_eq!(NewJob { headers: next.headers.clone(), ..*stored }, next);

    running.ack().await.unwrap();
    assert_next_job_has_all_options(&it).await;
}

pub(crate) async fn a_schedule_pushes_its_job_with_all_options(place: &Deployment) {
    let (it, user) = (Library::for_deployment(place), place.at(0));
    // Under a limit, the purged lease would keep the group's slot.
    it.queue.configure(Settings { max_per_group: 0, ..Settings::default() }).await.unwrap();
    let timing = Timing::Every { interval_ms: 1_000 };
    let schedule = Schedule { timing, missed: Missed::RunOnce, job: job_with_all_options() };
    // The first job comes from the scheduler, and the last from the request to run it now.
    for change in [ScheduleChange::Put(Box::new(schedule.into())), ScheduleChange::Run] {
        let send = async |change| {
            let request = ScheduleRequest::Change { name: JobId::parse("s").unwrap(), change };
            let request = QueueRequest::Schedule { queue: user.queue().clone(), request };
            let options = CallOptions { timeout: LONG, ..CallOptions::default() };
            user.client().queue(request, options).await.unwrap().result.unwrap();
        };
        send(change).await;
        assert_next_job_has_all_options(&it).await;
        send(ScheduleChange::Pause).await;
        user.try_execute(Command::Purge, NONE, None).await.unwrap();
    }
}

pub(crate) async fn a_push_with_a_stale_fencing_token_is_refused(place: &Deployment) {
    let it = Library::for_deployment(place);
    for id in ["a", "b"] {
        assert_eq!(it.push(job(id, "").fence(Token(7))).await, Status::Created);
    }
    let late = job("late", "").fence(Token(6));
    let error = it.producer.push(&late).await.unwrap_err();
    assert!(matches!(error, QueueError::StaleFence { largest: 7, .. }), "{error}");
    it.push(job("other", "").named_fence("other", Token(1)).unwrap()).await;
    assert_eq!(place.at(0).ids(State::Ready).await, ["a", "b", "other"]);
    assert!(it.queue.clear_fence(None).await.unwrap());
    assert_eq!(it.push(late).await, Status::Created);
}

pub(crate) async fn a_rate_limit_below_one_job_per_second_is_enforced(place: &Deployment) {
    let it = Library::for_deployment(place);
    let rate = |per_ms| Settings { rate: Some(Rate { jobs: 1, per_ms }), ..Settings::default() };
    it.queue.configure(rate(3_600_000)).await.unwrap();
    it.producer.push_many(&["a", "b", "c"].map(|id| job(id, ""))).await.unwrap();
    it.pop_expecting("a").await.ack().await.unwrap();
    let more = it.consumer.next(Duration::from_millis(1_500)).await.unwrap();
    assert!(more.is_none(), "one an hour is not rounded up to one a second");
    it.queue.configure(rate(1_200)).await.unwrap();
    for id in ["b", "c"] {
        it.pop_expecting(id).await.ack().await.unwrap();
    }
}

pub(crate) async fn a_repeated_ack_succeeds_even_without_a_dedup_window(place: &Deployment) {
    let [one, two, _] = place.clients();
    one.set_limits(Limits { dedup_ms: 0, ..Limits::default() }).await;
    Library::for_deployment(place).push(job("a", "")).await;
    let receipt = one.pop_one(LONG, NONE).await.receipt;
    for hand in [&one, &two] {
        assert_eq!(hand.ack(vec![receipt.clone()]).await, [Settled::Done]);
    }
    assert_eq!(Library::for_deployment(place).push(job("a", "")).await, Status::Created);
}
