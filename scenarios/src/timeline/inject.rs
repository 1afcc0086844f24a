//! The fault rule of a timeline step. Only a scenario knows its populations, so `when.population` is replaced with name
//! patterns, which portals and nodes understand.

use serde_json::Value;
use toml::de::DeValue;

use crate::fault::{FaultSite, Injection};
use crate::form::leaf::Name;
use crate::form::{FromToml, Located, Node, Reader};
use crate::validation::{Origin, describe_invisible};

/// A fault rule, and the population that it was limited to.
#[derive(Debug, Clone)]
pub(crate) struct Inject {
    pub(crate) injection: Injection,
    pub(crate) population: Option<Located<Name>>,
}

impl FromToml for Inject {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let mut rule = node.value.clone();
        let mut population = None;
        if let DeValue::Table(table) = &mut rule
            && let Some(DeValue::Table(when)) = table.get_mut("when").map(|it| it.get_mut())
        {
            population = when.remove("population");
        }
        let rule = Node {
            value: &rule,
            span: node.span.clone(),
            path: node.path.clone(),
        };
        let injection = Injection::read(&rule, reader);
        for key in ["node", "cluster"] {
            let patterns = injection
                .as_ref()
                .map(|it| it.written["when"][key].to_string());
            if let Some(character) = patterns.as_deref().and_then(describe_invisible) {
                let message = format!(
                    "`when.{key}` matches no name: it contains the invisible character {character}"
                );
                reader.report(node, message, None);
            }
        }
        let Some(population) = population else {
            return Some(Self {
                injection: injection?,
                population: None,
            });
        };
        let node = Node {
            value: population.get_ref(),
            span: population.span(),
            path: format!("{}.when.population", node.path),
        };
        let name = Name::read(&node, reader)?;
        match limit_to(injection?, &name.0) {
            Ok(injection) => Some(Self {
                injection,
                population: Some(Located {
                    value: name,
                    path: node.path,
                    origin: Origin::File(node.span),
                }),
            }),
            Err(message) => {
                reader.report(&node, message, None);
                None
            }
        }
    }

    fn schema() -> Value {
        let mut population = Name::schema();
        population["description"] = "Nodes of this population. Scenarios only.".into();
        let mut schema = Injection::schema();
        schema["properties"]["when"]["properties"]["population"] = population;
        schema
    }
}

fn limit_to(injection: Injection, population: &str) -> Result<Injection, String> {
    let Injection { rule, mut written } = injection;
    let mut selectors = ["node", "cluster", "label"].into_iter();
    if let Some(key) = selectors.find(|key| !written["when"][*key].is_null()) {
        return Err(format!(
            "`when` names nodes twice, by `population` and by `{key}`; keep one of them"
        ));
    }
    // Node and cluster names omit trailing hyphens of the population's name.
    let prefix = population.trim_end_matches('-');
    match rule.fault.site() {
        FaultSite::Connection => {
            return Err(format!(
                "does not apply to `{}`: the agent is unknown when a connection opens; use `partition` or `reset`",
                rule.fault.name()
            ));
        }
        FaultSite::Api => written["when"]["cluster"] = format!("clu_{prefix}-#").into(),
        _ => written["when"]["node"] = format!("{prefix}-#").into(),
    }
    Injection::from_json(&written).map_err(|errors| errors.to_string())
}
