//! Closed sets of names, by which requests and events are counted.

use crate::StringEnum;

/// A value from a closed set of labels.
pub trait Label: Copy + PartialEq + 'static {
    /// The name of the set, for error messages.
    const NOUN: &'static str;

    /// All labels, ordered by [`index`](Self::index).
    fn all() -> &'static [Self];

    /// The position in [`all`](Self::all).
    fn index(self) -> usize;

    /// The name used in files and on screen.
    fn label(self) -> &'static str;

    /// Looks up a label by name.
    fn from_label(label: &str) -> Option<Self> {
        Self::all().iter().copied().find(|l| l.label() == label)
    }
}

impl<T: StringEnum> Label for T {
    const NOUN: &'static str = <T as StringEnum>::NOUN;

    fn all() -> &'static [Self] {
        T::VALUES
    }

    fn index(self) -> usize {
        self.position()
    }

    fn label(self) -> &'static str {
        T::NAMES[self.position()]
    }
}

/// Serializes a label as its name, for use in `#[serde(with = "…")]`.
pub mod as_name {
    use serde::de::{self, Deserialize, Deserializer};
    use serde::ser::Serializer;

    use super::Label;

    pub fn serialize<K: Label, S: Serializer>(label: &K, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(label.label())
    }

    /// Fails if the name is not in the set.
    pub fn deserialize<'de, K: Label, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<K, D::Error> {
        let name = String::deserialize(deserializer)?;
        K::from_label(&name)
            .ok_or_else(|| de::Error::custom(format_args!("unknown {} `{name:.80}`", K::NOUN)))
    }
}
