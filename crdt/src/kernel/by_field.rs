//! Macros that implement [`DotStore`](crate::DotStore) for a struct, field by field.

/// Implements [`DotStore`](crate::DotStore) field by field for a struct of dot stores. A struct with one field is a
/// newtype. `#[derive(Crdt)]` is shorter, and its structs can gain and lose fields.
///
/// ```
/// use causal::{Actor, DotFun, Minter};
/// use crdt::{Counter, Edit, Error, EwFlag, Replica, dot_store};
///
/// /// How many like it, and whether it is pinned.
/// #[derive(Clone, Debug, PartialEq)]
/// struct Post<A> {
///     likes: Counter<A>,
///     pinned: EwFlag<A>,
/// }
///
/// impl<A> Default for Post<A> {
///     fn default() -> Self {
///         Self { likes: Counter::default(), pinned: EwFlag::default() }
///     }
/// }
///
/// dot_store!(Post<A: Actor> by A { likes: Counter<A>, pinned: EwFlag<A> });
///
/// fn like<A: Actor>(post: &mut Edit<'_, Post<A>>) -> Result<(), Error<A>> {
///     post.field(|post| &post.likes, |post| &mut post.likes).add(1)
/// }
///
/// let mut post = Replica::<Post<&str>>::new(Minter::once("a"));
/// let _ = post.edit(like)?;
/// assert_eq!((post.likes.value(), post.pinned.is_enabled()), (1, false));
/// # Ok::<(), Error<&str>>(())
/// ```
#[macro_export]
macro_rules! dot_store {
    ($name:ident<$($parameter:ident $(: $bound:path)?),*> by $actor:ty $(, where [$($clause:tt)*])? { $($field:ident: $store:ty),+ $(,)? }) => {
        impl<$($parameter $(: $bound)?),*> $crate::DotStore for $name<$($parameter),*> $(where $($clause)*)? {
            type Actor = $actor;

            const HAS_PAYLOADS: bool = $(<$store as $crate::DotStore>::HAS_PAYLOADS)||+;

            $crate::__by_field!({ $($field)+ } agrees join join_delta group visitors shows clear copies renamed repairs removed_by revert);
        }
    };
}

/// Writes the named methods of `DotStore` for a struct with these fields.
#[doc(hidden)]
#[macro_export]
macro_rules! __by_field {
    // For a struct whose `Unknown` may hold its own fields, because they are undecodable.
    (@versioned $unknown:ident { $($field:ident)+ }) => {
        $crate::__by_field!(@versioned $unknown { $($field)+ } join false);
        $crate::__by_field!(@versioned $unknown { $($field)+ } join_delta false);
        $crate::__by_field!(@versioned $unknown { $($field)+ } group true);
        $crate::__by_field!({ $($field)+ } dots garbage);

        fn each_stray(&self, other: &Self, visit: &mut $crate::internal::VisitRun<'_, Self::Actor>) {
            $crate::Unknown::compare_structs([self, other], |it| &it.$unknown, visit, |ours, other, visit| {
                $($crate::DotStore::each_stray(&ours.$field, &other.$field, visit);)+
            });
        }
    };
    (@versioned $unknown:ident { $($field:ident)+ } $join:ident $is_delta:literal) => {
        fn $join(
            &mut self,
            own: &$crate::causal::CausalContext<Self::Actor>,
            other: &Self,
            theirs: &$crate::causal::CausalContext<Self::Actor>,
        ) {
            $crate::Unknown::join_structs(self, $is_delta, other, |it| &it.$unknown, |ours, other| {
                $($crate::DotStore::$join(&mut ours.$field, own, &other.$field, theirs);)+
            });
        }
    };
    ($fields:tt $method:ident $($more:ident)+) => {
        $crate::__by_field!($fields $method);
        $($crate::__by_field!($fields $more);)+
    };
    ({ $($field:ident)+ } agrees) => {
        fn agrees(&self, other: &Self) -> ::std::result::Result<(), $crate::causal::DoubleSpentDot<Self::Actor>> {
            $($crate::DotStore::agrees(&self.$field, &other.$field)?;)+
            ::std::result::Result::Ok(())
        }
    };
    ({ $($field:ident)+ } visitors) => {
        $crate::__by_field!({ $($field)+ } walks garbage);
    };
    ({ $($field:ident)+ } garbage) => {
        fn each_garbage(
            &self,
            cut: &$crate::internal::Cut<Self::Actor>,
            visit: &mut $crate::internal::VisitRun<'_, Self::Actor>,
        ) {
            $($crate::DotStore::each_garbage(&self.$field, cut, visit);)+
        }
    };
    ({ $($field:ident)+ } walks) => {
        $crate::__by_field!({ $($field)+ } dots);

        fn each_stray(&self, other: &Self, visit: &mut $crate::internal::VisitRun<'_, Self::Actor>) {
            $($crate::DotStore::each_stray(&self.$field, &other.$field, visit);)+
        }
    };
    ({ $($field:ident)+ } dots) => {
        fn is_bottom(&self) -> bool {
            $($crate::DotStore::is_bottom(&self.$field))&&+
        }

        fn each_dot(&self, visit: &mut dyn FnMut(&$crate::causal::Dot<Self::Actor>)) {
            $($crate::DotStore::each_dot(&self.$field, visit);)+
        }

        fn each_waiting(&self, visit: &mut dyn FnMut(&$crate::causal::Dot<Self::Actor>)) {
            $($crate::DotStore::each_waiting(&self.$field, visit);)+
        }

        fn latest(&self) -> $crate::causal::Hlc {
            $crate::causal::Hlc(0)$(.max($crate::DotStore::latest(&self.$field)))+
        }

        fn list(&mut self) {
            $($crate::DotStore::list(&mut self.$field);)+
        }
    };
    ({ $($field:ident)+ } shows) => {
        fn shows(&self) -> bool {
            $($crate::DotStore::shows(&self.$field))||+
        }
    };
    ({ $($field:ident)+ } clear) => {
        fn clear(place: &mut $crate::Edit<'_, Self>) -> ::std::result::Result<(), $crate::Error<Self::Actor>> {
            $($crate::DotStore::clear(&mut place.field(|it| &it.$field, |it| &mut it.$field))?;)+
            ::std::result::Result::Ok(())
        }
    };
    ({ $($field:ident)+ } copies) => {
        fn part(&self, dots: &$crate::causal::CausalContext<Self::Actor>) -> Self {
            Self { $($field: $crate::DotStore::part(&self.$field, dots)),+ }
        }

        fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> ::std::option::Option<Self> {
            ::std::option::Option::Some(Self { $($field: $crate::DotStore::renumbered(&self.$field, number)?),+ })
        }
    };
    ({ $($field:ident)+ } renamed) => {
        fn renamed(&self, renaming: &$crate::internal::Renaming<Self::Actor>) -> ::std::option::Option<Self> {
            ::std::option::Option::Some(Self { $($field: $crate::DotStore::renamed(&self.$field, renaming)?),+ })
        }
    };
    ({ $($field:ident)+ } repairs) => {
        fn observe(
            &self,
            delta: &Self,
            merge: &$crate::internal::Merge<'_, Self::Actor>,
            findings: &mut $crate::internal::Findings<Self::Actor>,
        ) {
            $($crate::DotStore::observe(&self.$field, &delta.$field, merge, findings);)+
        }

        fn repair(&self, repair: &mut $crate::internal::Repair<'_, Self::Actor>) -> ::std::option::Option<Self> {
            let mut delta = <Self as ::std::default::Default>::default();
            $(if let ::std::option::Option::Some(part) = $crate::DotStore::repair(&self.$field, repair) {
                delta.$field = part;
                return ::std::option::Option::Some(delta);
            })+
            ::std::option::Option::None
        }
    };
    ({ $($field:ident)+ } removed_by) => {
        fn removed_by(&self, delta: &Self, removal: &$crate::internal::Removal<Self::Actor>) -> Self {
            Self { $($field: $crate::DotStore::removed_by(&self.$field, &delta.$field, removal)),+ }
        }
    };
    ({ $($field:ident)+ } revert) => {
        fn revert(
            place: &mut $crate::Edit<'_, Self>,
            step: [&Self; 2],
            renames: &mut $crate::internal::Renames<Self::Actor>,
        ) -> ::std::result::Result<(), $crate::Error<Self::Actor>> {
            $(
                let mut field = place.field(|it| &it.$field, |it| &mut it.$field);
                $crate::DotStore::revert(&mut field, step.map(|it| &it.$field), renames)?;
            )+
            ::std::result::Result::Ok(())
        }
    };
    // `join`, `join_delta` or `group`.
    ({ $($field:ident)+ } $join:ident) => {
        fn $join(
            &mut self,
            own: &$crate::causal::CausalContext<Self::Actor>,
            other: &Self,
            theirs: &$crate::causal::CausalContext<Self::Actor>,
        ) {
            $($crate::DotStore::$join(&mut self.$field, own, &other.$field, theirs);)+
        }
    };
}
