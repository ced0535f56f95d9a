//! Uses every public item of every release. It is type-checked and never run; see
//! `tests/released-api/README.md`.
#![allow(
    warnings,
    let_underscore_lock,
    clippy::all,
    reason = "only errors count in generated code"
)]

/// Invariant in `T`, so that no coercion hides a changed type.
struct Type<T: ?Sized>(std::marker::PhantomData<*mut T>);

fn type_of<T: ?Sized>(_: &T) -> Type<T> {
    any()
}

fn any<T>() -> T {
    unreachable!()
}

/// Gives an item a scope of its own.
macro_rules! item {
    ($item:item) => {
        const _: () = { $item };
    };
}

include!("releases/f66e85e.rs");
include!("releases/95830dd.rs");
include!("releases/01853ca.rs");
include!("releases/da1a9e7.rs");
include!("releases/db33312.rs");
include!("releases/1ada988.rs");
include!("releases/7ebb097.rs");

/// Uses the impls of db33312 whose error has no public path. Its generated file lacks them.
fn fingerprint(x: fleetune_proto::tls::Fingerprint) -> impl std::str::FromStr + TryFrom<String> {
    x
}

fn main() {}
