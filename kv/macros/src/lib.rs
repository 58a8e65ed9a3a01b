//! The `#[boxed]` attribute. Other crates use it as `cairn_kv::boxed`.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::VisitMut;
use syn::{FnArg, ItemFn, Lifetime, Pat, ReturnType, parse_macro_input, parse_quote};

/// Makes an `async fn` return a boxed `dyn Future + Send`, at the cost of one allocation per call.
///
/// rustc generates the code of a plain `async fn`, and of everything that it awaits, again in each
/// codegen unit that awaits it. It also walks that whole call tree to prove `Send`. `Box::pin` at
/// the call site prevents neither. A function with this attribute is compiled once, adds only a
/// pointer to its caller's future, and may be recursive.
///
/// As in an `async fn`, the future owns all arguments. The function must not have type parameters.
/// The `async-trait` crate does the same for trait methods only.
#[proc_macro_attribute]
pub fn boxed(_options: TokenStream, item: TokenStream) -> TokenStream {
    let ItemFn { attrs, vis, mut sig, block } = parse_macro_input!(item);
    if sig.asyncness.take().is_none() || sig.generics.type_params().next().is_some() {
        let error =
            syn::Error::new(sig.ident.span(), "#[boxed] requires an async fn without type parameters");
        return error.into_compile_error().into();
    }

    let mut captures = Vec::new();
    for (position, input) in sig.inputs.iter_mut().enumerate() {
        BorrowForFuture.visit_fn_arg_mut(input);
        // An async block captures only what it uses, which would release an unused guard too early.
        captures.push(match input {
            FnArg::Receiver(receiver) => {
                let this = receiver.self_token;
                quote!(let _ = &#this;)
            }
            FnArg::Typed(argument) => {
                let name = match &*argument.pat {
                    Pat::Ident(binding) => binding.ident.clone(),
                    _ => format_ident!("argument_{position}"),
                };
                let pattern = std::mem::replace(&mut argument.pat, parse_quote!(#name));
                quote!(let _ = &#name; let #pattern = #name;)
            }
        });
    }

    for parameter in sig.generics.lifetimes_mut() {
        parameter.bounds.push(parse_quote!('future));
    }
    sig.generics.params.push(parse_quote!('future));
    if sig.receiver().is_some_and(|receiver| receiver.reference.is_none() && receiver.colon_token.is_none()) {
        sig.generics.make_where_clause().predicates.push(parse_quote!(Self: 'future));
    }
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    sig.output = parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);

    let statements = block.stmts;
    quote! {
        #(#attrs)*
        #[allow(clippy::type_complexity)]
        #vis #sig {
            Box::pin(async move {
                // Declares the type of the block, so that the results of the body coerce to it.
                if let Some(output) = None::<#output> {
                    return output;
                }
                #(#captures)*
                #(#statements)*
            })
        }
    }
    .into()
}

/// Replaces the outermost elided lifetimes of an argument with the lifetime of the future.
///
/// Separate lifetimes would need `where` clauses. Those defeat the cache of rustc's trait solver,
/// which makes type checking several times slower.
struct BorrowForFuture;

impl VisitMut for BorrowForFuture {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('future);
        }
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        self.visit_type_mut(&mut receiver.ty);
        if let Some((_, lifetime)) = &mut receiver.reference {
            lifetime.get_or_insert_with(|| parse_quote!('future));
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('future));
    }

    // Lifetimes elided in `Fn(&T)` and `fn(&T)` belong to those types.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}

    fn visit_type_bare_fn_mut(&mut self, _: &mut syn::TypeBareFn) {}
}
