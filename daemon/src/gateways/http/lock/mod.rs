//! What the routes of locks add to their verbs: waiting within one request, tickets, and events.

mod acquire;
mod caller;
mod convert;
mod events;
mod refusal;
mod repeated;
mod ticket;
mod waiting;
