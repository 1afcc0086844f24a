//! The fault rule of a timeline step, with the checks that apply only in a scenario.

use serde_json::Value;

use crate::fault::FaultSite;
use crate::fault::rule::Injection;
use crate::format::form::leaf::Name;
use crate::format::form::{FromToml, Located, Node, Reader};
use crate::format::validation::{Origin, describe_invisible};

/// A fault rule, and the location of its `when.population` for errors.
#[derive(Debug, Clone)]
pub(crate) struct Inject {
    pub(crate) injection: Injection,
    pub(crate) population: Option<Located<Name>>,
}

impl FromToml for Inject {
    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let injection = Injection::read(node, reader)?;
        for key in ["node", "cluster"] {
            if let Some(character) = describe_invisible(&injection.written["when"][key].to_string())
            {
                let message = format!(
                    "`when.{key}` matches no name: it contains the invisible character {character}"
                );
                reader.report(node, message, None);
            }
        }
        let written = node
            .value
            .get("when")
            .and_then(|it| it.get_ref().get("population"));
        let population =
            injection
                .rule
                .when
                .population
                .clone()
                .zip(written)
                .map(|(name, written)| Located {
                    value: Name(name),
                    path: format!("{}.when.population", node.path),
                    origin: Origin::File(written.span()),
                });
        if let Some(population) = &population
            && let Some(message) = conflict_with_population(&injection)
        {
            reader.report_at(population, message, None);
            return None;
        }
        Some(Self {
            injection,
            population,
        })
    }

    fn schema() -> Value {
        Injection::schema()
    }
}

fn conflict_with_population(Injection { rule, written }: &Injection) -> Option<String> {
    let mut selectors = ["node", "cluster", "label"].into_iter();
    if let Some(key) = selectors.find(|key| !written["when"][*key].is_null()) {
        return Some(format!(
            "`when` names nodes twice, by `population` and by `{key}`; keep one of them"
        ));
    }
    (rule.fault.site() == FaultSite::Connection).then(|| {
        format!(
            "does not apply to `{}`: the agent is unknown when a connection opens; use `partition` or `reset`",
            rule.fault.name()
        )
    })
}
