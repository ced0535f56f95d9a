//! One declaration for the product's type of recipe files and the released one.

/// Declares a struct of optional keys, and its released type, which never gets another field.
///
/// Both have the attributes of the declaration. Two more may stand last before a field:
///
/// | attribute | the released type |
/// |---|---|
/// | `#[since("0.5.0")]` | lacks the key |
/// | `#[released(Option<Old>)]` | has this type; the key's own needs `From<Old>`, and `Old` `TryFrom` it |
macro_rules! with_released_type {
    (
        $(#$attribute:tt)*
        pub struct $open:ident {$(
            $(#[doc = $doc:tt])*
            $(#[serde $serde:tt])?
            $(#[schemars $schemars:tt])?
            $(#[since $since:tt])?
            $(#[released($old:ty)])?
            pub $key:ident: $type:ty,
        )*}
        pub struct $released:ident;
    ) => {
        $(#$attribute)*
        pub struct $open {$(
            $(#[doc = $doc])* $(#[serde $serde])? $(#[schemars $schemars])?
            pub $key: $type,
        )*}

        // `cfg(any())` is never true, so it removes the field after it.
        $(#$attribute)*
        pub struct $released {$(
            $(#[doc = $doc])* $(#[serde $serde])? $(#[schemars $schemars])?
            $(#[cfg(any())] #[since $since])?
            $(pub $key: $old, #[cfg(any())])?
            pub $key: $type,
        )*}

        impl $open {
            /// Copies all keys of the released type.
            pub(super) fn copy_of(released: &$released) -> Self {
                Self {$(
                    $($key: None, #[cfg(any())] #[since $since])?
                    $key: released.$key.clone().map(Into::into),
                )*}
            }

            /// Takes the keys that it lacks from `other`.
            pub(super) fn or(self, other: Self) -> Self {
                Self {$($key: self.$key.or(other.$key),)*}
            }

            /// Copies the keys that the released type can hold, and names the others that are set.
            pub(super) fn released_part(&self) -> ($released, Vec<&'static str>) {
                let released = $released {$(
                    $(#[cfg(any())] #[since $since])?
                    $key: self.$key.clone().and_then(|value| value.try_into().ok()),
                )*};
                let kept = Self::copy_of(&released);
                let keys = [$((stringify!($key), self.$key.is_some() && kept.$key.is_none())),*];
                (released, keys.iter().filter(|(_, is_lost)| *is_lost).map(|it| it.0).collect())
            }
        }
    };
}

pub(super) use with_released_type;

#[cfg(test)]
mod tests {
    #![expect(unreachable_pub, reason = "the macro takes only public structs")]

    use serde::{Deserialize, Serialize};
    use serde_json::{from_value, json};

    with_released_type! {
        #[serde_with::skip_serializing_none]
        #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct Open {
            /// Key of a release.
            #[serde(alias = "first")]
            pub old: Option<u8>,
            /// Later key.
            #[serde(alias = "second")]
            #[since("0.5.0")]
            pub new: Option<String>,
            /// Key of a release with later values.
            #[released(Option<u8>)]
            pub wider: Option<u64>,
        }
        pub struct Released;
    }

    #[test]
    fn the_released_type_keeps_its_shape_and_what_it_lacks_is_named() {
        let keys = json!({"old": 1, "new": "a", "wider": 256});
        let open: Open = from_value(keys.clone()).unwrap();
        assert_eq!(json!(open), keys);
        assert_eq!(
            open.released_part(),
            (Released { old: Some(1), wider: None }, vec!["new", "wider"])
        );
        assert!(from_value::<Released>(json!({"new": "a"})).is_err());

        let released: Released = from_value(json!({"first": 1, "wider": 255})).unwrap();
        let open = Open::copy_of(&released);
        assert_eq!(json!(open).to_string(), json!(released).to_string());
        assert_eq!(open.released_part(), (released, vec![]));
        let later = Open { new: Some("a".into()), wider: Some(256), ..Open::default() };
        assert_eq!(json!(later.or(open)), keys);
    }
}
