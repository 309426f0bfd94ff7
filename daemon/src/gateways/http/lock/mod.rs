//! What the routes of locks add to their verbs: waiting within one request, tickets, and events.

mod acquire;
mod convert;
mod events;
mod refusal;
mod ticket;
mod waiting;
