//! [`macro@service`], which takes the place of `#[tonic::async_trait]` on the implementation of a gRPC service.
//!
//! `async_trait` gives each method lifetime bounds. rustc does not cache a proof made under such bounds, so in
//! each method it proves again that every type reachable from the future is `Send`
//! (<https://github.com/rust-lang/rust/issues/87012>). A host reaches thousands of types. This attribute moves
//! each body into an inherent method without bounds, where the proofs are shared. The generated code still
//! allocates one future per call.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::{FnArg, ImplItem, ImplItemFn, ItemImpl, ReturnType, parse_macro_input, parse_quote};

/// Implements a trait that tonic has generated. Each `async fn` takes `&self` and a request, and returns a value.
/// Its signature must name a stream's type itself, not as `Self::WatchStream`.
#[proc_macro_attribute]
pub fn service(_: TokenStream, input: TokenStream) -> TokenStream {
    let mut service = parse_macro_input!(input as ItemImpl);
    // One type may implement several services whose methods have the same name.
    let name = service
        .trait_
        .as_ref()
        .and_then(|implemented| implemented.0.segments.last());
    let prefix = name
        .map(|name| name.ident.to_string().to_lowercase())
        .unwrap_or_default();
    let bodies: syn::Result<Vec<ImplItemFn>> = service
        .items
        .iter_mut()
        .filter_map(|item| match item {
            ImplItem::Fn(method) if method.sig.asyncness.is_some() => Some(extract_body(method, &prefix)),
            _ => None,
        })
        .collect();
    let implementor = &service.self_ty;
    match bodies {
        Ok(bodies) => quote!(#service impl #implementor { #(#bodies)* }).into(),
        Err(error) => error.into_compile_error().into(),
    }
}

/// Returns an inherent method with the body of `method`, which then only calls it.
fn extract_body(method: &mut ImplItemFn, prefix: &str) -> syn::Result<ImplItemFn> {
    let ImplItemFn {
        attrs, sig, block, ..
    } = method.clone();
    let arguments: Vec<&FnArg> = sig.inputs.iter().collect();
    let ([FnArg::Receiver(receiver), FnArg::Typed(request)], ReturnType::Type(_, output)) =
        (arguments.as_slice(), &sig.output)
    else {
        let expected = "expected `async fn name(&self, request: Request) -> Reply`";
        return Err(syn::Error::new_spanned(&sig, expected));
    };
    let (name, pattern, request) = (&sig.ident, &request.pat, &request.ty);
    let inherent = format_ident!("{prefix}_rpc_{name}");
    let future = quote!(::std::future::Future<Output = #output> + ::std::marker::Send);
    *method = parse_quote! {
        fn #name<'life0, 'async_trait>(&'life0 self, request: #request)
            -> ::std::pin::Pin<::std::boxed::Box<dyn #future + 'async_trait>>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            self.#inherent(request)
        }
    };
    let statements = &block.stmts;
    // As in an `async fn`, the future owns the request even if the body does not use it.
    Ok(parse_quote! {
        #(#attrs)*
        fn #inherent(#receiver, __request: #request) -> ::std::pin::Pin<::std::boxed::Box<dyn #future + '_>> {
            ::std::boxed::Box::pin(async move {
                let __request = __request;
                let #pattern = __request;
                if let ::std::option::Option::Some(typed) = ::std::option::Option::None::<#output> {
                    return typed;
                }
                #(#statements)*
            })
        }
    })
}
