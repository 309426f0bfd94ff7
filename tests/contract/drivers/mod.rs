//! A driver uses one client as its manual describes, and prints what happens, one event per line.
//!
//! Its environment has `NODES`, `OWNER` and perhaps `TIMEOUT` and `DSCTL_TOKEN`, and its arguments
//! are the first step.
//! It prints `ready`, reads `go`, and sends its request. All times are in seconds.
//!
//! | first step | events |
//! |---|---|
//! | `hold LOCK TTL WAIT` | `held TOKEN`, later perhaps `lost`; or `refused` |
//! | `nest MODE OUTER INNER TASKS`, where the mode is `exclusive`, `shared` or `permits` (1 of 2) | `held`; after the step `inner`, of each task `entered` or `deadlock`; once the file `gate` exists, `released` |
//! | `push QUEUE PAYLOAD [ID]` | `pushed` |
//! | `batch QUEUE COUNT` | `pushed`, or `partly` |
//! | `reuse lock NAME`, `reuse job NAME` | of each of two different requests with one identity: `done` |
//! | `work QUEUE LEASE`, `drain QUEUE LEASE` | of each job: `started`, and `ended` if the handler got so far |
//! | `defer QUEUE LEASE` | `drain` with an asynchronous handler, which the client may refuse: `refused` |
//! | `hurry QUEUE LEASE` | `work` with a grace period of a second |
//!
//! The lease `-` leaves it to the client. A drain exits with 82 if the client reports a dead letter,
//! or else with 75 if it reports a job that awaits a retry.
//!
//! Any step can print `failed OUTCOME` instead. INT cancels `hold`, which prints `cancelled`, and
//! TERM stops a worker. A driver keeps running after a failure or a cancellation if it can, so that
//! its exit does not clean up on the client's behalf.
//!
//! | later step | events |
//! |---|---|
//! | `release` | `released`, or `lost` |
//! | `check` | `valid`, or `lost`; nothing if the client ends its command by itself |
//! | `fork`: a child ends in the usual way | `forked` |
//! | `drop`: the program forgets the grant | |
//! | `second`: another thread acquires with the same handle | `held TOKEN`, or `refused` |
//! | `again`: repeats a push with what its error has | `pushed` |
//! | `copy`: copies the error, sends it elsewhere, prints it | `copied` |
//!
//! The payload tells a handler what to do:
//!
//! | payload | the handler |
//! |---|---|
//! | `gate` | waits for the file `gate` |
//! | `fork` | has a child that ends in the usual way, prints `forked`, and waits for that file |
//! | `fail` | fails with a long text that is not UTF-8, if the language allows that |
//! | `flaky` | fails unless the file `flaky` exists, which it creates |
//! | `crash`, `quit` | ends in the two most abrupt ways that the language has |
//! | anything else | succeeds |
//!
//! The driver of the Redis protocol has `hold`, whose token is the value of the lock's key, and whose
//! later steps include `renew`: `valid`, or `lost`. Its other first step is `commands`. In the steps
//! after that one, words and replies are percent-encoded, and the word `*N` stands for N bytes:
//!
//! | later step | events |
//! |---|---|
//! | a command, such as `GET KEY` | `got REPLY`; `got nil`; of an array its items |
//! | `multi COMMAND ; COMMAND` | `got` with a reply or `failed:OUTCOME` for each |
//! | `burst COUNT COMMAND`: at once on that many connections, each with its number for `#` | the same |

pub(crate) mod rust;
