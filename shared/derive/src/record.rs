//! `#[derive(Record)]`: see `dsync_core::compat::record`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Attribute, Data, DeriveInput, Error, Ident, LitInt, LitStr, Result, Type};

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Command,
    Reply,
    Stored,
}

struct Field<'a> {
    name: &'a Ident,
    ty: &'a Type,
    /// The tag and the first format of an optional field.
    optional: Option<(u8, u16)>,
    /// True if the field's value contains records.
    is_nested: bool,
    /// The module that encodes a required field, as in `#[serde(with)]`.
    with: Option<LitStr>,
}

pub(crate) fn expand_record_impl(input: &DeriveInput) -> Result<TokenStream> {
    let name = &input.ident;
    let kind = parse_kind(input)?;
    let fields = parse_fields(input, kind)?;
    let since = expand_min_format(&fields);
    let optional = expand_optional_fields(&fields, kind);
    let serde = (kind != Kind::Stored).then(|| expand_serde_impls(name, &fields));
    Ok(quote! {
        impl ::dsync_core::compat::record::Record for #name {
            fn since(&self) -> ::dsync_core::compat::format::Format { #since }
        }

        impl ::dsync_core::compat::record::OptionalFields for #name { #optional }

        #serde
    })
}

fn attributes_named<'a>(
    attributes: &'a [Attribute],
    name: &'a str,
) -> impl Iterator<Item = &'a Attribute> {
    attributes.iter().filter(move |one| one.path().is_ident(name))
}

fn parse_kind(input: &DeriveInput) -> Result<Kind> {
    let Some(attribute) = attributes_named(&input.attrs, "record").next() else {
        return Ok(Kind::Command);
    };
    match attribute.parse_args::<Ident>()?.to_string().as_str() {
        "reply" => Ok(Kind::Reply),
        "stored" => Ok(Kind::Stored),
        _ => Err(Error::new_spanned(attribute, "expected `reply` or `stored`")),
    }
}

fn parse_fields(input: &DeriveInput, kind: Kind) -> Result<Vec<Field<'_>>> {
    let Data::Struct(data) = &input.data else {
        return Err(Error::new_spanned(input, "`Record` can only be derived for structs"));
    };
    let mut last_tag = 0;
    let mut fields = Vec::new();
    for source in &data.fields {
        let field = parse_field(source)?;
        let is_skip = |one: &Attribute| one.parse_args::<Ident>().is_ok_and(|word| word == "skip");
        let is_skipped = attributes_named(&source.attrs, "serde").any(is_skip);
        match field.optional {
            Some(_) if kind == Kind::Stored && !is_skipped => {
                let rule = "an optional field of a stored record needs `#[serde(skip)]`";
                return Err(Error::new_spanned(source, rule));
            }
            Some((tag, _)) if tag > last_tag => last_tag = tag,
            None if last_tag == 0 || is_skipped => {}
            _ => {
                let rule = format!("this field needs `#[record(tag = N, …)]` with N > {last_tag}");
                return Err(Error::new_spanned(source, rule));
            }
        }
        fields.push(field);
    }
    Ok(fields)
}

fn parse_field(source: &syn::Field) -> Result<Field<'_>> {
    let name = source.ident.as_ref();
    let name = name.ok_or_else(|| Error::new_spanned(source, "`Record` requires named fields"))?;
    let mut tag = None;
    let mut since = None;
    let mut is_nested = false;
    let mut with = None;
    for attribute in attributes_named(&source.attrs, "record") {
        attribute.parse_nested_meta(|meta| {
            if meta.path.is_ident("tag") {
                tag = Some(meta.value()?.parse::<LitInt>()?.base10_parse()?);
            } else if meta.path.is_ident("since") {
                since = Some(meta.value()?.parse::<LitInt>()?.base10_parse()?);
            } else if meta.path.is_ident("nested") {
                is_nested = true;
            } else if meta.path.is_ident("with") {
                with = Some(meta.value()?.parse()?);
            } else {
                return Err(meta.error("expected `tag`, `since`, `nested` or `with`"));
            }
            Ok(())
        })?;
    }
    if tag.is_some() != since.is_some() {
        return Err(Error::new_spanned(source, "an optional field needs both `tag` and `since`"));
    }
    if tag.is_some() && with.is_some() {
        return Err(Error::new_spanned(source, "`with` applies only to a required field"));
    }
    Ok(Field { name, ty: &source.ty, optional: tag.zip(since), is_nested, with })
}

fn expand_min_format(fields: &[Field<'_>]) -> TokenStream {
    let own = fields.iter().filter_map(|Field { name, optional, .. }| {
        let (_, since) = (*optional)?;
        Some(quote!(::dsync_core::compat::record::format_required_by_field(&self.#name, #since)))
    });
    let nested = fields.iter().filter(|field| field.is_nested);
    let nested = nested
        .map(|Field { name, .. }| quote!(::dsync_core::compat::record::Record::since(&self.#name)));
    quote!(::dsync_core::compat::format::Format::FIRST #(.max(#own))* #(.max(#nested))*)
}

fn expand_optional_fields(fields: &[Field<'_>], kind: Kind) -> TokenStream {
    let optional = fields.iter().filter_map(|field| Some((field.name, field.optional?.0)));
    let (names, tags): (Vec<_>, Vec<_>) = optional.unzip();
    let is_reply = kind == Kind::Reply;
    quote! {
        #[inline]
        fn optional_fields(&self) -> ::dsync_core::compat::record::Result<::dsync_core::compat::record::TaggedFields> {
            let tagged = ::dsync_core::compat::record::TaggedFields::default();
            #(let tagged = tagged.with(#tags, &self.#names)?;)*
            Ok(tagged)
        }

        #[inline]
        fn set_optional_fields(&mut self, mut tagged: ::dsync_core::compat::record::TaggedFields)
            -> ::dsync_core::compat::record::Result<()>
        {
            #(self.#names = tagged.take(#tags, #is_reply)?;)*
            tagged.finish(#is_reply)
        }
    }
}

fn expand_serde_impls(name: &Ident, fields: &[Field<'_>]) -> TokenStream {
    let (optional, required): (Vec<_>, Vec<_>) =
        fields.iter().partition(|field| field.optional.is_some());
    let optional = optional.iter().map(|field| field.name);
    let names: Vec<_> = required.iter().map(|field| field.name).collect();
    let types: Vec<_> = required.iter().map(|field| field.ty).collect();
    let with = |field: &&Field<'_>| field.with.as_ref().map(|path| quote!(#[serde(with = #path)]));
    let attributes: Vec<_> = required.iter().map(with).collect();
    // Prefix the variable names, so that a field cannot shadow `from` or `tagged`.
    let values: Vec<_> = names.iter().map(|name| format_ident!("field_{}", name)).collect();
    quote! {
        impl ::serde::Serialize for #name {
            fn serialize<S: ::serde::Serializer>(&self, to: S) -> ::core::result::Result<S::Ok, S::Error> {
                #[derive(::serde::Serialize)]
                struct Encoded<'a> { #(#attributes #values: &'a #types,)* tagged: &'a ::dsync_core::compat::record::TaggedFields }
                let tagged = ::dsync_core::compat::record::OptionalFields::optional_fields(self);
                let tagged = &tagged.map_err(::serde::ser::Error::custom)?;
                ::serde::Serialize::serialize(&Encoded { #(#values: &self.#names,)* tagged }, to)
            }
        }

        impl<'de> ::serde::Deserialize<'de> for #name {
            fn deserialize<D: ::serde::Deserializer<'de>>(from: D) -> ::core::result::Result<Self, D::Error> {
                #[derive(::serde::Deserialize)]
                struct Encoded { #(#attributes #values: #types,)* tagged: ::dsync_core::compat::record::TaggedFields }
                let Encoded { #(#values,)* tagged } = ::serde::Deserialize::deserialize(from)?;
                let mut record = Self { #(#names: #values,)* #(#optional: Default::default(),)* };
                ::dsync_core::compat::record::OptionalFields::set_optional_fields(&mut record, tagged)
                    .map_err(::serde::de::Error::custom)?;
                Ok(record)
            }
        }
    }
}
