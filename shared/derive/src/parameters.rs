//! `#[derive(Parameters)]`: see the trait of that name in `dsync-ops`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::punctuated::Punctuated;
use syn::{Attribute, Data, DeriveInput, Error, Expr, Field, Lit, Meta, Result, Token};

pub(crate) fn expand_parameters_impl(input: &DeriveInput) -> Result<TokenStream> {
    let Data::Struct(data) = &input.data else {
        return Err(Error::new_spanned(input, "`Parameters` can only be derived for structs"));
    };
    let fields = data.fields.iter().map(expand_field).collect::<Result<Vec<_>>>()?;
    let (specs, reads): (Vec<_>, Vec<_>) = fields.into_iter().unzip();
    let name = &input.ident;
    let about = doc_summary(&input.attrs);
    Ok(quote! {
        impl ::dsync_ops::Parameters for #name {
            const ABOUT: &'static str = #about;

            fn specs() -> &'static [::dsync_ops::parameters::Spec] {
                static SPECS: ::std::sync::LazyLock<Vec<::dsync_ops::parameters::Spec>> =
                    ::std::sync::LazyLock::new(|| {
                        let fields: Vec<Vec<_>> = vec![#(#specs),*];
                        fields.concat()
                    });
                &SPECS
            }

            fn read(given: &::dsync_ops::parameters::Given) -> ::dsync_ops::Result<Self> {
                Ok(Self { #(#reads),* })
            }
        }
    })
}

/// The options parsed from the attributes of a field.
#[derive(Default)]
struct Options {
    name: Option<Expr>,
    about: Option<Expr>,
    default: Option<Expr>,
    range: Option<Expr>,
    place: Option<TokenStream>,
    presence: Presence,
}

#[derive(Default, PartialEq)]
enum Presence {
    #[default]
    ByType,
    Required,
    Skipped,
    Flattened,
}

/// Generates the parameter specs of a field, and the code that reads its value.
fn expand_field(field: &Field) -> Result<(TokenStream, TokenStream)> {
    let ident = &field.ident;
    let ty = &field.ty;
    let Options { name, about, default, range, place, presence } = parse_options(&field.attrs)?;
    match presence {
        Presence::Skipped => return Ok((quote!(Vec::new()), quote!(#ident: Default::default()))),
        Presence::Flattened => {
            let inner = quote!(<#ty as ::dsync_ops::Parameters>);
            return Ok((quote!(#inner::specs().to_vec()), quote!(#ident: #inner::read(given)?)));
        }
        Presence::ByType | Presence::Required => {}
    }
    let name = name.map_or_else(|| quote!(stringify!(#ident)), |name| quote!(#name));
    let doc = doc_summary(&field.attrs);
    let about = about.map_or_else(|| quote!(#doc), |about| quote!(#about));
    let place = place.unwrap_or_else(|| quote!(Query));
    let default = default.map(|text| quote!(.with_default((#text).to_string())));
    let range = range.map(|range| quote!(.with_range(#range)));
    let required = (presence == Presence::Required).then(|| quote!(.required()));
    let spec = quote! {
        ::dsync_ops::parameters::Spec::of::<#ty>(#name, #about, ::dsync_ops::parameters::Location::#place)
            #default #range #required
    };
    Ok((quote!(vec![#spec]), quote!(#ident: given.value(Self::specs(), #name)?)))
}

/// Parses a field's attributes. Those of clap are read first, so that `#[param]` overrides them.
fn parse_options(attributes: &[Attribute]) -> Result<Options> {
    let mut options = Options::default();
    for owner in ["arg", "command", "param"] {
        for attribute in attributes.iter().filter(|one| one.path().is_ident(owner)) {
            for meta in
                attribute.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)?
            {
                let key = meta.path().get_ident().map_or_default(ToString::to_string);
                let value = meta.require_name_value().ok().map(|pair| pair.value.clone());
                match (owner, key.as_str()) {
                    ("arg", "default_value" | "default_value_t") | ("param", "default") => {
                        options.default = value;
                    }
                    ("arg", "value_parser") => options.range = value.and_then(extract_range),
                    ("arg" | "param", "required") => options.presence = Presence::Required,
                    ("command" | "param", "flatten") => options.presence = Presence::Flattened,
                    ("param", "skip") => options.presence = Presence::Skipped,
                    ("param", "name") => options.name = value,
                    ("param", "about") => options.about = value,
                    ("param", "path") => options.place = Some(quote!(Path)),
                    ("param", "body") => options.place = Some(quote!(Body)),
                    ("param", _) => {
                        let known = "path, body, name, about, default, required, flatten or skip";
                        return Err(Error::new_spanned(meta, format!("expected {known}")));
                    }
                    _ => {}
                }
            }
        }
    }
    Ok(options)
}

/// Extracts a bounded range, such as `1..=9` from `value_parser!(u8).range(1..=9)`.
fn extract_range(parser: Expr) -> Option<Expr> {
    let Expr::MethodCall(call) = parser else { return None };
    let is_closed = |range: &Expr| matches!(range, Expr::Range(range) if range.end.is_some());
    call.args.into_iter().next().filter(|range| call.method == "range" && is_closed(range))
}

/// Returns the first paragraph of a doc comment as a single line.
fn doc_summary(attributes: &[Attribute]) -> String {
    let line = |attribute: &Attribute| {
        let Expr::Lit(value) = &attribute.meta.require_name_value().ok()?.value else {
            return None;
        };
        let Lit::Str(text) = &value.lit else { return None };
        Some(text.value().trim().to_owned())
    };
    let lines = attributes.iter().filter(|one| one.path().is_ident("doc")).filter_map(line);
    lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}
