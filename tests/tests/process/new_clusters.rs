//! A cluster that is formed anew gives out no number that an earlier one gave.
