//! The `#[derive(Crdt)]` macro. The `crdt` crate exports and documents it.
#![forbid(unsafe_code)]

use proc_macro2::{TokenStream, TokenTree};
use quote::{format_ident, quote};
use syn::ext::IdentExt as _;
use syn::{
    Data, DeriveInput, Error, Field, Fields, GenericArgument, Ident, LitByteStr, LitInt, LitStr, PathArguments, Type,
};

/// The methods that every `Edit` has. They would hide an accessor with the same name.
const TAKEN: [&str; 6] = ["actor", "clear", "current", "field", "into", "now"];
/// The plain types that people put into structs, each with the replicated type to use instead.
const PLAIN: [(&[&str], &str); 7] = [
    (&["String", "str"], "`LwwRegister<String>`, or `Text` if people edit it together"),
    (&["bool"], "`EwFlag` or `LwwRegister<bool>`"),
    (
        &["u8", "u16", "u32", "u64", "usize", "i8", "i16", "i32", "i64", "isize"],
        "`LwwRegister<..>`, or `Counter` to count",
    ),
    (&["f32", "f64", "char", "Option", "Uuid", "Serde"], "`LwwRegister<..>`"),
    (&["Vec", "VecDeque"], "`Seq<..>`, or `List<..>` for replicated elements"),
    (&["HashSet", "BTreeSet"], "`AwSet<..>`"),
    (&["HashMap", "BTreeMap"], "`Map<..>`"),
];
/// The longest name that the encoding takes.
const NAME_BYTES: usize = 128;

/// Implements `DotStore` and `StoreBytes` for a struct, and declares a trait with an accessor for each field.
#[proc_macro_derive(Crdt, attributes(crdt))]
pub fn derive_crdt(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    syn::parse(input).and_then(|input| expand(&input)).unwrap_or_else(Error::into_compile_error).into()
}

/// A field that the struct knows, with the name that identifies it in files and on the wire.
struct Known<'f> {
    ident: &'f Ident,
    ty: &'f Type,
    name: String,
}

impl<'f> Known<'f> {
    fn of(field: &'f Field, ident: &'f Ident) -> syn::Result<Self> {
        let mut name = ident.unraw().to_string();
        if TAKEN.contains(&name.as_str()) {
            let why = format!(
                "every edit has a method `{name}`: rename this field, and add #[crdt(name = \"{name}\")] to keep its data"
            );
            return Err(Error::new_spanned(ident, why));
        }
        for attribute in field.attrs.iter().filter(|attribute| attribute.path().is_ident("crdt")) {
            attribute.parse_nested_meta(|meta| {
                name = if meta.path.is_ident("name") {
                    meta.value()?.parse::<LitStr>()?.value()
                } else if meta.path.is_ident("tag") {
                    meta.value()?.parse::<LitInt>()?.base10_parse::<u32>()?.to_string()
                } else {
                    return Err(meta.error("expected `name = \"..\"` or `tag = NUMBER`"));
                };
                Ok(())
            })?;
        }
        if name.len() > NAME_BYTES {
            return Err(Error::new_spanned(ident, format!("a field's name may have {NAME_BYTES} bytes")));
        }
        Ok(Self { ident, ty: &field.ty, name })
    }
}

/// Returns the error for a field of a plain type.
fn refusal_of_plain(field: &Known<'_>) -> Option<Error> {
    let instead = match field.ty {
        Type::Path(path) => {
            let name = path.path.segments.last()?.ident.to_string();
            PLAIN.iter().find(|(names, _)| names.contains(&name.as_str()))?.1
        }
        Type::Tuple(_) | Type::Array(_) | Type::Reference(_) => "`LwwRegister<..>`",
        _ => return None,
    };
    let why = format!("the field `{}` needs a replicated type, which says how it merges: use {instead}", field.ident);
    Some(Error::new_spanned(field.ty, why))
}

/// Returns the actor type, if this is the type `Unknown`.
fn actor_of_unknown(ty: &Type) -> Option<TokenStream> {
    let Type::Path(path) = ty else { return None };
    let last = path.path.segments.last().filter(|last| last.ident == "Unknown")?;
    match &last.arguments {
        PathArguments::AngleBracketed(all) => match all.args.first()? {
            GenericArgument::Type(actor) => Some(quote!(#actor)),
            _ => None,
        },
        _ => Some(quote!(::crdt::ActorId)),
    }
}

/// Returns the known fields by ascending name, the field for unknown ones, and the actor type.
fn fields_of(input: &DeriveInput) -> syn::Result<(Vec<Known<'_>>, &Ident, TokenStream)> {
    let Data::Struct(syn::DataStruct { fields: Fields::Named(fields), .. }) = &input.data else {
        return Err(Error::new_spanned(&input.ident, "`Crdt` needs a struct with named fields"));
    };
    let (mut known, mut unknown) = (Vec::new(), None);
    for (field, ident) in fields.named.iter().filter_map(|field| Some((field, field.ident.as_ref()?))) {
        match actor_of_unknown(&field.ty) {
            Some(_) if unknown.is_some() => {
                return Err(Error::new_spanned(ident, "one field of type `Unknown` is enough"));
            }
            Some(actor) => unknown = Some((ident, actor)),
            None => known.push(Known::of(field, ident)?),
        }
    }
    known.sort_by(|one, other| one.name.cmp(&other.name));
    if let Some([_, second]) = known.windows(2).find(|pair| pair[0].name == pair[1].name) {
        return Err(Error::new_spanned(second.ident, format!("two fields have the name or tag `{}`", second.name)));
    }
    let why = "add a field `unknown: crdt::Unknown`, which keeps the fields that other versions of the app have";
    unknown.map(|(ident, actor)| (known, ident, actor)).ok_or_else(|| Error::new_spanned(&input.ident, why))
}

fn mentions(tokens: TokenStream, name: &Ident) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Ident(ident) => ident == *name,
        TokenTree::Group(group) => mentions(group.stream(), name),
        _ => false,
    })
}

fn expand(input: &DeriveInput) -> syn::Result<TokenStream> {
    let (known, unknown, actor) = fields_of(input)?;
    // Without the plain fields the rest compiles, so the uses of the struct add no errors to theirs.
    let (plain, known): (Vec<_>, Vec<_>) = known.into_iter().partition(|field| refusal_of_plain(field).is_some());
    let errors = plain.iter().filter_map(refusal_of_plain).map(Error::into_compile_error);
    let (plain_idents, plain_types): (Vec<_>, Vec<_>) = plain.iter().map(|field| (field.ident, field.ty)).unzip();
    let (name, visibility, accessors) = (&input.ident, &input.vis, format_ident!("{}Fields", input.ident));
    let (parameters, arguments, clause) = input.generics.split_for_impl();
    let own_bounds = clause.iter().flat_map(|clause| &clause.predicates);
    let bounds = quote!(#(#own_bounds,)* #name #arguments: ::std::clone::Clone + ::std::default::Default + ::std::cmp::PartialEq,);
    let idents: Vec<&Ident> = known.iter().map(|field| field.ident).collect();
    let types: Vec<&Type> = known.iter().map(|field| field.ty).collect();
    let names = known.iter().map(|field| &field.name);
    let (labels, units) = (names.clone(), names.clone());
    let title = name.unraw().to_string();
    // Keeping an undecodable field needs the actor's encoding, which a parameter may lack.
    let is_versioned = input.generics.type_params().all(|parameter| !mentions(actor.clone(), &parameter.ident));
    let (merges, read) = match is_versioned {
        true => (quote!(@versioned #unknown { #(#idents)* #unknown }), quote!(field_if_decodable)),
        false => (quote!({ #(#idents)* #unknown } join join_delta group visitors), quote!(field)),
    };
    let guard = |name: &String| is_versioned.then(|| quote!(::crdt::Unknown::guard(self, |it| &it.#unknown, #name);));
    let guards = names.clone().map(guard);
    let patterns = known.iter().map(|field| LitByteStr::new(field.name.as_bytes(), field.ident.span()));
    let shown = idents.iter().map(|ident| ident.unraw().to_string());
    let docs = idents.iter().map(|ident| format!("Descends into the field `{ident}`."));
    let doc = format!("The accessors of a [`{name}`] during an edit.");
    let copies = match plain.is_empty() {
        true => quote!(::crdt::__by_field!({ #(#idents)* #unknown } copies renamed repairs removed_by);),
        false => quote!(
            fn part(&self, _: &::crdt::causal::CausalContext<#actor>) -> Self {
                ::std::unreachable!()
            }
        ),
    };
    Ok(quote! {
        #(#errors)*

        #[automatically_derived]
        impl #parameters ::crdt::DotStore for #name #arguments where #bounds {
            type Actor = #actor;

            const HAS_PAYLOADS: bool = true;
            const IS_RECORD: bool = true;

            ::crdt::__by_field!(#merges);
            ::crdt::__by_field!({ #(#idents)* #unknown } agrees shows clear revert);
            #copies
        }

        #[automatically_derived]
        impl #parameters ::crdt::StoreBytes for #name #arguments where #bounds #actor: ::crdt::causal::ActorBytes {
            ::crdt::__bytes_by_field!(derived);

            fn write_tagged(&self, to: &mut ::crdt::StoreWriter<#actor>) {
                self.#unknown.write_struct(
                    #title,
                    &[#((#names, to.kind_of::<#types>(), &|to| ::crdt::StoreBytes::write_tagged(&self.#idents, to))),*],
                    to,
                );
            }

            fn read_tagged(
                from: &mut ::crdt::StoreReader<'_, #actor>,
            ) -> ::std::result::Result<Self, ::crdt::causal::DecodeError> {
                let mut all = <Self as ::std::default::Default>::default();
                all.#unknown = ::crdt::Unknown::read_with(from, |from, name, id| match name {
                    #(#patterns => from.#read(id, &mut all.#idents),)*
                    _ => from.unknown_field(),
                })?;
                ::std::result::Result::Ok(all)
            }

            fn each_default(&self, stored: [::std::option::Option<&Self>; 2], walk: &mut ::crdt::internal::Defaults<'_, #actor>) {
                #(walk.field(#labels, &self.#idents, stored.map(|it| it.map(|it| &it.#idents)));)*
            }

            fn each_unit(&self, walk: &mut ::crdt::internal::Units<#actor>) {
                #(walk.inside(#units.as_bytes(), &self.#idents);)*
            }

            fn each_change(&self, effect: [&Self; 2], to: &mut ::crdt::internal::Changes) {
                #(to.field(#shown, &self.#idents, effect.map(|it| &it.#idents));)*
                effect[0].#unknown.report_retyped(to);
                ::crdt::Unknown::report_undecodable(effect.map(|it| &it.#unknown), to);
            }
        }

        ::crdt::__testable!([#parameters] [#name #arguments] [#bounds]);

        #[doc = #doc]
        #[allow(dead_code, private_interfaces, unreachable_pub, reason = "an app need not edit or export every field")]
        #visibility trait #accessors #parameters where #bounds {
            #(
                #[doc = #docs]
                fn #idents(&mut self) -> ::crdt::Edit<'_, #types>;
            )*
            #(
                fn #plain_idents(&mut self) -> ::crdt::Edit<'_, ::crdt::LwwRegister<#actor, #plain_types>> {
                    ::std::unreachable!()
                }
            )*
        }

        #[automatically_derived]
        impl #parameters #accessors #arguments for ::crdt::Edit<'_, #name #arguments> where #bounds {
            #(
                fn #idents(&mut self) -> ::crdt::Edit<'_, #types> {
                    #guards
                    self.field(|it| &it.#idents, |it| &mut it.#idents)
                }
            )*
        }
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_plain_field_gets_one_error_that_names_a_replicated_type() {
        let source = "struct T { title: String, tags: std::vec::Vec<u8>, done: EwFlag, u: Unknown }";
        let expanded = super::expand(&syn::parse_str(source).unwrap()).unwrap().to_string();
        assert_eq!(expanded.matches("compile_error").count(), 2);
        assert!(
            expanded.contains("`title` needs a replicated type, which says how it merges: use `LwwRegister<String>`")
        );
    }

    #[test]
    fn derive_rejects_types_that_would_lose_data_and_gives_the_cause() {
        for (source, cause) in [
            ("struct T { a: A }", "add a field `unknown: crdt::Unknown`"),
            ("struct T(A);", "named fields"),
            ("enum T { A }", "named fields"),
            ("struct T { #[crdt(name = \"b\")] a: A, b: B, u: Unknown }", "two fields have the name or tag `b`"),
            ("struct T { #[crdt(tag = 1)] a: A, #[crdt(tag = 1)] b: B, u: Unknown }", "name or tag `1`"),
            ("struct T { #[crdt(nmae = \"b\")] a: A, u: Unknown }", "expected `name"),
            ("struct T { current: A, u: Unknown }", "every edit has a method `current`"),
            ("struct T { u: Unknown, v: crdt::Unknown<u8> }", "is enough"),
        ] {
            let refusal = super::expand(&syn::parse_str(source).unwrap()).unwrap_err().to_string();
            assert!(refusal.contains(cause), "{source}: {refusal}");
        }
    }
}
