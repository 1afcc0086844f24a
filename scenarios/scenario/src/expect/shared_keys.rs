//! The keys that every kind of expectation has in its table.
//!
//! They stand among the kind's own keys, in the schema and in the errors that list a table's keys.
//! So the macros declare them as fields of each table.

use crate::format::form::Slot;
use crate::format::form::leaf::Name;

pub(crate) struct SharedKeys<'a> {
    pub(crate) allow_empty: &'a Slot<bool>,
    pub(crate) population: &'a Slot<Name>,
}

/// Like `form!`, with the shared keys after the table's own. The keys in a trailing
/// `followed by { … }` come last.
macro_rules! expectation_form {
    (
        $(#[doc = $about:literal])+
        $vis:vis struct $Name:ident { $($own:tt)* }
        $(followed by { $($last:tt)* })?
    ) => {
        $crate::format::form::form! {
            $(#[doc = $about])+
            $vis struct $Name {
                $($own)*
                /// Whether the expectation passes if there is nothing to measure. Default false:
                /// the verdict is then NO_DATA.
                allow_empty: bool, optional;
                /// Evaluates only the agents of this population. Default: the whole fleet.
                population: $crate::format::form::leaf::Name, optional;
                $($($last)*)?
            }
        }
    };
}

/// Like `choice!`, for tables that all have the shared keys. Adds the method `shared_keys`.
macro_rules! expectation_choice {
    (
        $(#[doc = $about:literal])+
        $vis:vis enum $Name:ident {
            $( $(#[doc = $help:literal])+ $Variant:ident($Type:ty) = $key:literal; )*
        }
    ) => {
        $crate::format::form::choice! {
            $(#[doc = $about])+
            $vis enum $Name {
                words {}
                tables { $( $(#[doc = $help])+ $Variant($Type) = $key; )* }
            }
        }

        impl $Name {
            pub(crate) fn shared_keys(&self) -> $crate::expect::shared_keys::SharedKeys<'_> {
                match self {
                    $( Self::$Variant(table) => $crate::expect::shared_keys::SharedKeys {
                        allow_empty: &table.allow_empty,
                        population: &table.population,
                    }, )*
                }
            }
        }
    };
}

pub(crate) use {expectation_choice, expectation_form};
