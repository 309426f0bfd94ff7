//! Derive macros. Each is documented on the trait of the same name.

mod parameters;
mod record;

use proc_macro::TokenStream;
use syn::{DeriveInput, Error, parse_macro_input};

/// Implements `dsync_ops::Parameters` for a struct with named fields.
#[proc_macro_derive(Parameters, attributes(param))]
pub fn parameters(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    parameters::expand_parameters_impl(&input).unwrap_or_else(Error::into_compile_error).into()
}

/// Implements `dsync_core::compat::record::Record`, `Serialize` and `Deserialize` for a struct with named
/// fields.
#[proc_macro_derive(Record, attributes(record))]
pub fn record(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    record::expand_record_impl(&input).unwrap_or_else(Error::into_compile_error).into()
}
