//! The position of an added or omitted field in a body.

use super::translate::{Entries, Node};

/// A step from an object to the objects inside one of its fields.
#[derive(Debug, Clone)]
pub(super) enum Step {
    /// An object that is created if it is absent.
    Object(String),
    /// An object that may be null or absent, and then stays so.
    Optional(String),
    /// Each item of a list.
    Items(String),
}

#[derive(Debug, Clone)]
pub(super) struct Location {
    pub(super) parents: Vec<Step>,
    pub(super) name: String,
}

impl Location {
    /// Calls `each` with every object that holds the field, or would hold it.
    pub(super) fn visit<'a>(&self, body: &mut Node<'a>, each: &mut impl FnMut(&mut Entries<'a>)) {
        visit(&self.parents, body, true, each);
    }

    /// Sets the field in every such object. `json` is the text of its value.
    pub(super) fn insert(&self, body: &mut Node<'_>, json: &str) {
        self.visit(body, &mut |entries| {
            entries.push((self.name.clone().into(), Node::Text(json.to_owned().into())));
        });
    }

    /// Removes the field everywhere, and returns whether it occurred.
    pub(super) fn remove(&self, body: &mut Node<'_>) -> bool {
        let mut has_occurred = false;
        visit(&self.parents, body, false, &mut |entries| {
            let count = entries.len();
            entries.retain(|(name, _)| *name != self.name);
            has_occurred |= entries.len() < count;
        });
        has_occurred
    }
}

fn visit<'a>(
    steps: &[Step],
    node: &mut Node<'a>,
    creates: bool,
    each: &mut impl FnMut(&mut Entries<'a>),
) {
    let Some(entries) = node.as_object() else {
        return;
    };
    let Some((step, rest)) = steps.split_first() else {
        return each(entries);
    };
    let (Step::Object(name) | Step::Optional(name) | Step::Items(name)) = step;
    if creates && matches!(step, Step::Object(_)) && entries.iter().all(|(key, _)| key != name) {
        entries.push((name.clone().into(), Node::Object(Vec::new())));
    }
    for (_, inner) in entries.iter_mut().filter(|(key, _)| key == name) {
        match step {
            Step::Object(_) | Step::Optional(_) => visit(rest, inner, creates, each),
            Step::Items(_) => {
                for item in inner.as_list().into_iter().flatten() {
                    visit(rest, item, creates, each);
                }
            }
        }
    }
}

/// Applies `change` to a body. Returns none if the body is not a JSON object.
pub(super) fn edit(body: &[u8], change: impl FnOnce(&mut Node<'_>)) -> Option<Vec<u8>> {
    let mut node = Node::Text(std::str::from_utf8(body).ok()?.into());
    node.as_object()?;
    change(&mut node);
    let mut edited = Vec::with_capacity(body.len() + 256);
    node.write(&mut edited);
    Some(edited)
}
