//! Macros that implement [`StoreBytes`](crate::StoreBytes) for a struct, field by field.

/// Implements [`StoreBytes`](crate::StoreBytes) field by field for a struct that uses [`dot_store!`](crate::dot_store). The name is part
/// of the format, so a type with different fields needs a different name.
///
/// ```
/// use causal::{Actor, ActorBytes, Minter};
/// use crdt::{Counter, EwFlag, Replica, State, dot_store, store_bytes};
///
/// #[derive(Clone, Debug, Default, PartialEq)]
/// struct Post {
///     likes: Counter<u64>,
///     pinned: EwFlag<u64>,
/// }
/// dot_store!(Post<> by u64 { likes: Counter<u64>, pinned: EwFlag<u64> });
/// store_bytes!(Post<> by u64, "post" { likes: Counter<u64>, pinned: EwFlag<u64> });
///
/// let mut post = Replica::<Post>::new(Minter::once(7));
/// let _ = post.edit(|post| post.field(|post| &post.likes, |post| &mut post.likes).add(1))?;
/// assert_eq!(State::from_bytes(&post.state().to_bytes())?, *post.state());
/// # Ok::<(), crdt::Error<u64>>(())
/// ```
#[macro_export]
macro_rules! store_bytes {
    ($name:ident<$($parameter:ident $(: $bound:path)?),*> by $actor:ty, $title:literal $(, where [$($clause:tt)*])? { $($field:ident: $store:ty),+ $(,)? }) => {
        impl<$($parameter $(: $bound)?),*> $crate::StoreBytes for $name<$($parameter),*> $(where $($clause)*)? {
            $crate::__bytes_by_field!(plain $title $($field: $store),+);
            $crate::__bytes_by_field!(tagged $($field)+);
            $crate::__bytes_by_field!(changes $($field)+);
            $crate::__bytes_by_field!(defaults $($field)+);
        }
    };
}

/// Writes a group of the methods of `StoreBytes`. A struct with one field adds nothing to tags and paths.
#[doc(hidden)]
#[macro_export]
macro_rules! __bytes_by_field {
    (plain $title:literal $($field:ident: $store:ty),+) => {
        const HAS_TREES: bool = $(<$store as $crate::StoreBytes>::HAS_TREES)||+;

        fn name(out: &mut String) {
            out.push_str($title);
            let mut separator = '(';
            $(
                out.push(std::mem::replace(&mut separator, ','));
                <$store as $crate::StoreBytes>::name(out);
            )+
            out.push(')');
        }

        fn write(&self, to: &mut $crate::StoreWriter<Self::Actor>) {
            $($crate::StoreBytes::write(&self.$field, to);)+
        }

        fn read(from: &mut $crate::StoreReader<'_, Self::Actor>) -> ::std::result::Result<Self, $crate::causal::DecodeError> {
            ::std::result::Result::Ok(Self { $($field: <$store as $crate::StoreBytes>::read(from)?),+ })
        }

        fn unload(&self, wanted: $crate::Wanted, path: &mut Vec<u8>, visit: &mut $crate::Visit<'_>) {
            let mut field = 0;
            $(
                path.push(field);
                $crate::StoreBytes::unload(&self.$field, wanted, path, visit);
                path.pop();
                field += 1;
            )+
            let _ = field;
        }

        fn load(
            &mut self,
            path: &mut $crate::causal::Reader<'_>,
            record: &[u8],
        ) -> ::std::result::Result<(), $crate::causal::DecodeError> {
            let [wanted] = path.array()?;
            let mut field = 0;
            $(
                if field == wanted {
                    return $crate::StoreBytes::load(&mut self.$field, path, record);
                }
                field += 1;
            )+
            let _ = field;
            ::std::result::Result::Err(path.refuse($crate::causal::Reason::NotCanonical))
        }
    };
    // A derived struct is always tagged, and is stored as one record.
    (derived) => {
        const HAS_TREES: bool = false;

        fn name(out: &mut ::std::string::String) {
            out.push_str("struct");
        }

        fn write(&self, to: &mut $crate::StoreWriter<Self::Actor>) {
            $crate::StoreBytes::write_tagged(self, to);
        }

        fn read(
            from: &mut $crate::StoreReader<'_, Self::Actor>,
        ) -> ::std::result::Result<Self, $crate::causal::DecodeError> {
            $crate::StoreBytes::read_tagged(from)
        }

        fn unload(&self, wanted: $crate::Wanted, path: &mut ::std::vec::Vec<u8>, visit: &mut $crate::Visit<'_>) {
            $crate::internal::unload_whole(self, wanted, path, visit);
        }

        fn load(
            &mut self,
            path: &mut $crate::causal::Reader<'_>,
            record: &[u8],
        ) -> ::std::result::Result<(), $crate::causal::DecodeError> {
            $crate::internal::read_record(path, record).map(|all| *self = all)
        }
    };
    (tagged $field:ident) => {
        fn write_tagged(&self, to: &mut $crate::StoreWriter<Self::Actor>) {
            $crate::StoreBytes::write_tagged(&self.$field, to);
        }

        fn read_tagged(
            from: &mut $crate::StoreReader<'_, Self::Actor>,
        ) -> ::std::result::Result<Self, $crate::causal::DecodeError> {
            ::std::result::Result::Ok(Self { $field: $crate::StoreBytes::read_tagged(from)? })
        }
    };
    (tagged $($field:ident)+) => {
        fn write_tagged(&self, to: &mut $crate::StoreWriter<Self::Actor>) {
            to.tuple(&[$(&|to| $crate::StoreBytes::write_tagged(&self.$field, to)),+]);
        }

        fn read_tagged(
            from: &mut $crate::StoreReader<'_, Self::Actor>,
        ) -> ::std::result::Result<Self, $crate::causal::DecodeError> {
            let mut all = <Self as ::std::default::Default>::default();
            let Self { $($field),+ } = &mut all;
            from.tuple(&mut [$(&mut |from| $crate::StoreBytes::read_tagged(from).map(|it| *$field = it)),+])?;
            ::std::result::Result::Ok(all)
        }
    };
    (defaults $field:ident) => {
        fn each_default(
            &self,
            stored: [::std::option::Option<&Self>; 2],
            walk: &mut $crate::internal::Defaults<'_, Self::Actor>,
        ) {
            $crate::StoreBytes::each_default(&self.$field, stored.map(|it| it.map(|it| &it.$field)), walk);
        }

        fn each_unit(&self, walk: &mut $crate::internal::Units<Self::Actor>) {
            $crate::StoreBytes::each_unit(&self.$field, walk);
        }
    };
    (defaults $($field:ident)+) => {
        fn each_default(
            &self,
            stored: [::std::option::Option<&Self>; 2],
            walk: &mut $crate::internal::Defaults<'_, Self::Actor>,
        ) {
            $(walk.field(stringify!($field), &self.$field, stored.map(|it| it.map(|it| &it.$field)));)+
        }

        fn each_unit(&self, walk: &mut $crate::internal::Units<Self::Actor>) {
            $(walk.inside(stringify!($field).as_bytes(), &self.$field);)+
        }
    };
    (changes $field:ident) => {
        fn each_change(&self, effect: [&Self; 2], to: &mut $crate::internal::Changes) {
            $crate::StoreBytes::each_change(&self.$field, effect.map(|it| &it.$field), to);
        }
    };
    (changes $($field:ident)+) => {
        fn each_change(&self, effect: [&Self; 2], to: &mut $crate::internal::Changes) {
            $(to.field(stringify!($field), &self.$field, effect.map(|it| &it.$field));)+
        }
    };
}
