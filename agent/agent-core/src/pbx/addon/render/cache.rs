//! Remembers the parsed output of recent templates. Every round renders each add-on again, and the
//! agents of a load test all render the same ones. The output has placeholders instead of secrets.

use std::cell::RefCell;
use std::collections::VecDeque;

use serde_json::Value;

use super::{Inputs, RenderError, read_yaml, run_template};

const ENTRIES_MAX: usize = 16;
/// The size of an entry's template, variables and output. Larger ones would take too much of a
/// node's memory.
const ENTRY_BYTES_MAX: usize = 8 * 1024;

/// A template can read the cluster's ID only through these names.
const CLUSTER_NAMES: [&str; 3] = ["cluster_id", "platform_name", "debug"];

struct Entry {
    template: String,
    variables: String,
    /// Set if the output may depend on it.
    cluster: Option<String>,
    documents: Vec<Value>,
}

thread_local! {
    /// The most recently used entry comes first.
    static CACHE: RefCell<VecDeque<Entry>> = const { RefCell::new(VecDeque::new()) };
}

/// The YAML documents that the template writes.
pub(super) fn documents(inputs: Inputs<'_>) -> Result<Vec<Value>, RenderError> {
    let Inputs {
        addon,
        template,
        options,
        secret_options,
        cluster,
        release,
    } = inputs;
    let variables = (
        addon,
        options,
        secret_options.keys().collect::<Vec<_>>(),
        release,
    );
    let variables = serde_json::to_string(&variables).expect("options have string keys only");

    CACHE.with_borrow_mut(|cache| {
        let position = cache.iter().position(|entry| {
            entry.variables == variables
                && entry.template == template
                && entry
                    .cluster
                    .as_ref()
                    .is_none_or(|id| id == cluster.as_str())
        });
        let entry = match position.and_then(|it| cache.remove(it)) {
            Some(entry) => entry,
            None => {
                let text = run_template(inputs)?;
                let documents = read_yaml(&text)?;
                if template.len() + variables.len() + text.len() > ENTRY_BYTES_MAX {
                    return Ok(documents);
                }
                let reads_cluster = CLUSTER_NAMES.iter().any(|it| template.contains(it));
                Entry {
                    template: template.to_owned(),
                    variables,
                    cluster: reads_cluster.then(|| cluster.to_string()),
                    documents,
                }
            }
        };

        let documents = entry.documents.clone();
        cache.truncate(ENTRIES_MAX - 1);
        cache.push_front(entry);
        Ok(documents)
    })
}

#[cfg(test)]
mod tests {
    use protocol::seal::Sealed;

    use super::*;

    #[test]
    fn equals_uncached_output_whichever_input_changes() {
        for expression in [
            "addon",
            "cluster_id",
            "platform_name",
            "release",
            "options",
            "secret_options | list",
            "secret_name",
            "debug()",
        ] {
            for changed in [0, 0, 1, 2, 3, 4, 5, 0] {
                let digit = |input| u8::from(input == changed);
                let inputs = Inputs {
                    template: &format!("value: {{{{ {expression} | tojson }}}}"),
                    addon: &format!("a{}", digit(1)).parse().unwrap(),
                    options: &[("n".to_owned(), digit(2).into())].into_iter().collect(),
                    secret_options: &[(format!("s{}", digit(3)), Sealed::from_bytes([]))].into(),
                    cluster: &format!("clu_{}", digit(4)).parse().unwrap(),
                    release: &format!("2026.11.{}", digit(5)).parse().unwrap(),
                };
                let uncached = run_template(inputs).and_then(|it| read_yaml(&it));
                assert!(uncached.is_ok() || expression == "debug()", "{uncached:?}");
                assert_eq!(documents(inputs), uncached, "{expression}, {changed}");
            }
        }
        assert_eq!(CACHE.with_borrow(VecDeque::len), ENTRIES_MAX);
    }
}
