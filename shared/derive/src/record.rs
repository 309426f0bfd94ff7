//! `#[derive(Record)]`: see `dsync_core::record`.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Data, DeriveInput, Error, Ident, LitInt, Result, Type};

struct Field<'a> {
    name: &'a Ident,
    ty: &'a Type,
    /// The tag and the first format of an optional field.
    optional: Option<(u8, u16)>,
    /// Its value has records of its own.
    is_nested: bool,
}

pub(crate) fn implement(input: &DeriveInput) -> Result<TokenStream> {
    let fields = fields(input)?;
    let name = &input.ident;
    let (serialize, since) = (serialize(&fields), since(&fields));
    let deserialize = deserialize(&fields, is_reply(input)?);
    Ok(quote! {
        impl ::dsync_core::record::Record for #name {
            fn since(&self) -> ::dsync_core::format::Format { #since }
        }

        impl ::serde::Serialize for #name {
            fn serialize<S: ::serde::Serializer>(&self, to: S)
                -> ::core::result::Result<S::Ok, S::Error> { #serialize }
        }

        impl<'de> ::serde::Deserialize<'de> for #name {
            fn deserialize<D: ::serde::Deserializer<'de>>(from: D)
                -> ::core::result::Result<Self, D::Error> { #deserialize }
        }
    })
}

fn is_reply(input: &DeriveInput) -> Result<bool> {
    let mut is_reply = false;
    for attribute in input.attrs.iter().filter(|one| one.path().is_ident("record")) {
        attribute.parse_nested_meta(|meta| {
            is_reply = meta.path.is_ident("reply");
            if is_reply { Ok(()) } else { Err(meta.error("expected `reply`")) }
        })?;
    }
    Ok(is_reply)
}

fn fields(input: &DeriveInput) -> Result<Vec<Field<'_>>> {
    let Data::Struct(data) = &input.data else {
        return Err(Error::new_spanned(input, "a record is a struct"));
    };
    let mut last_tag = 0;
    let mut fields = Vec::new();
    for source in &data.fields {
        let field = field(source)?;
        last_tag = match field.optional {
            Some((tag, _)) if tag > last_tag => tag,
            None if last_tag == 0 => 0,
            _ => {
                let rule = format!("this field needs `#[record(tag = N, …)]` with N > {last_tag}");
                return Err(Error::new_spanned(source, rule));
            }
        };
        fields.push(field);
    }
    Ok(fields)
}

fn field(source: &syn::Field) -> Result<Field<'_>> {
    let name = source.ident.as_ref();
    let name = name.ok_or_else(|| Error::new_spanned(source, "a field needs a name"))?;
    let (mut tag, mut since, mut is_nested) = (None, None, false);
    for attribute in source.attrs.iter().filter(|one| one.path().is_ident("record")) {
        attribute.parse_nested_meta(|meta| {
            if meta.path.is_ident("tag") {
                tag = Some(meta.value()?.parse::<LitInt>()?.base10_parse()?);
            } else if meta.path.is_ident("since") {
                since = Some(meta.value()?.parse::<LitInt>()?.base10_parse()?);
            } else if meta.path.is_ident("nested") {
                is_nested = true;
            } else {
                return Err(meta.error("expected `tag`, `since` or `nested`"));
            }
            Ok(())
        })?;
    }
    if tag.is_some() != since.is_some() {
        return Err(Error::new_spanned(source, "an optional field needs both `tag` and `since`"));
    }
    Ok(Field { name, ty: &source.ty, optional: tag.zip(since), is_nested })
}

fn since(fields: &[Field<'_>]) -> TokenStream {
    let own = fields.iter().filter_map(|Field { name, optional, .. }| {
        let (_, since) = (*optional)?;
        Some(quote!(::dsync_core::record::since_if_set(&self.#name, #since)))
    });
    let nested = fields.iter().filter(|field| field.is_nested);
    let nested =
        nested.map(|Field { name, .. }| quote!(::dsync_core::record::Record::since(&self.#name)));
    quote!(::dsync_core::format::Format::FIRST #(.max(#own))* #(.max(#nested))*)
}

fn serialize(fields: &[Field<'_>]) -> TokenStream {
    let required = fields.iter().filter(|field| field.optional.is_none()).map(|field| field.name);
    let length = required.clone().count() + 1;
    let optional = fields.iter().filter_map(|Field { name, optional, .. }| {
        let (tag, _) = (*optional)?;
        Some(quote!(.with::<_, S::Error>(#tag, &self.#name)?))
    });
    quote! {
        use ::serde::ser::SerializeTuple;
        let mut tuple = to.serialize_tuple(#length)?;
        #(tuple.serialize_element(&self.#required)?;)*
        tuple.serialize_element(&::dsync_core::record::TaggedFields::default() #(#optional)*)?;
        tuple.end()
    }
}

fn deserialize(fields: &[Field<'_>], is_reply: bool) -> TokenStream {
    let required = || fields.iter().filter(|field| field.optional.is_none());
    let (names, types) = (required().map(|field| field.name), required().map(|field| field.ty));
    // Not the names of the fields, which could hide `from` or `tagged`.
    let values: Vec<_> = required().map(|field| format_ident!("field_{}", field.name)).collect();
    let optional = fields.iter().filter_map(|Field { name, optional, .. }| {
        let (tag, _) = (*optional)?;
        Some(quote!(#name: tagged.take::<_, D::Error>(#tag, #is_reply)?))
    });
    quote! {
        #[derive(::serde::Deserialize)]
        struct Encoded { #(#values: #types,)* tagged: ::dsync_core::record::TaggedFields }
        let Encoded { #(#values,)* mut tagged } = <Encoded as ::serde::Deserialize>::deserialize(from)?;
        let record = Self { #(#names: #values,)* #(#optional,)* };
        tagged.finish::<D::Error>(#is_reply)?;
        Ok(record)
    }
}
