//! The `population` of `set_document`, `change_document` and `set_site` steps.

use serde_json::Value;
use toml::de::DeValue;

use crate::format::form::leaf::Name;
use crate::format::form::{FromToml, Located, Node, Reader};
use crate::setup::population::PopulationIndex;

/// A table with the additional key `population`.
#[derive(Debug, Clone)]
pub(crate) struct Scoped<T> {
    pub(crate) value: T,
    pub(crate) population: Option<Located<Name>>,
}

impl<T: FromToml> FromToml for Scoped<T> {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let mut rest = node.value.clone();
        let population = match &mut rest {
            DeValue::Table(table) => table.remove("population"),
            _ => None,
        };
        let rest = Node {
            value: &rest,
            ..node.clone()
        };
        let value = T::read(&rest, reader);
        let population = match &population {
            None => None,
            Some(name) => Some(Located::read(&node.field("population", name), reader)?),
        };
        Some(Self {
            value: value?,
            population,
        })
    }

    fn schema() -> Value {
        let mut population = Name::schema();
        population["description"] =
            "Changes only this population. Default: the whole fleet.".into();
        let mut schema = T::schema();
        schema["properties"]["population"] = population;
        schema
    }
}

impl<T> Scoped<T> {
    /// The index of the population, if one is named.
    pub(crate) fn position(
        &self,
        populations: &PopulationIndex<'_>,
    ) -> Result<Option<usize>, UnknownPopulation> {
        let Some(name) = &self.population else {
            return Ok(None);
        };
        let position = populations
            .position(&name.value.0)
            .ok_or(UnknownPopulation)?;
        Ok(Some(position))
    }
}

#[derive(Debug)]
pub(crate) struct UnknownPopulation;
