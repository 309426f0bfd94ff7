//! HTTP behavior specific to the lock routes: waiting within one request, tickets, and events.

mod acquire;
mod caller;
mod convert;
mod events;
mod refusal;
mod repeated;
mod ticket;
mod waiting;
