//! Reads the sentences with which validation libraries report a missing or an unknown field.

use fleet::evidence::normalize;

use super::Problem::{Missing, Unknown};
use super::{Complaint, Location, Naming, Part, Problem, is_name, is_one_of, part_named};

/// The normalized keys whose values describe an error.
const TEXT_KEYS: &str =
    "msg message defaultmessage detail reason description title error type code keyword tag rule";

/// The words that begin a phrase such as "unknown field" or "missing required creator property".
const ADJECTIVES: [(&str, Problem); 9] = [
    ("missing", Missing),
    ("required", Missing),
    ("unknown", Unknown),
    ("unrecognized", Unknown),
    ("unrecognised", Unknown),
    ("unexpected", Unknown),
    ("unpermitted", Unknown),
    ("additional", Unknown),
    ("extra", Unknown),
];
const QUALIFIERS: &str = "required creator json query request body";
const NOUNS: &str = "field fields property properties key keys member members attribute attributes parameter parameters";

/// The words that follow a quoted name, as in `"tenant" is required`.
const PREDICATES: [(&str, Problem); 9] = [
    ("is required", Missing),
    ("is a required", Missing),
    ("is missing", Missing),
    ("is not allowed", Unknown),
    ("is unsupported", Unknown),
    ("should not exist", Unknown),
    ("was unexpected", Unknown),
    ("were unexpected", Unknown),
    ("is not permitted", Unknown),
];

/// Phrases that need no name, because the error has a location.
const AT_LOCATION: [(&str, Problem); 13] = [
    ("extra inputs", Unknown),
    ("extra field", Unknown),
    ("extra_forbidden", Unknown),
    ("unknown field", Unknown),
    ("unknown property", Unknown),
    ("unrecognized field", Unknown),
    ("unexpected field", Unknown),
    ("unexpected property", Unknown),
    ("should not exist", Unknown),
    ("required", Missing),
    ("missing", Missing),
    ("received undefined", Missing),
    ("must not be null", Missing),
];

const QUOTES: [char; 3] = ['"', '\'', '`'];

/// Longer messages are cut, because a page of HTML is not worth reading.
const TEXT_BYTES_MAX: usize = 16 * 1024;

pub(super) fn is_text_key(key: &str) -> bool {
    is_one_of(TEXT_KEYS, key)
}

pub(super) fn problem_at_location(text: &str) -> Option<Problem> {
    let text = text.to_lowercase();
    let phrase = AT_LOCATION.iter().find(|(phrase, _)| text.contains(phrase));
    phrase.map(|(_, problem)| *problem)
}

/// Whether a message such as "tenant is required" has a subject other than the field at `path`, as
/// in a list called `problems`.
pub(super) fn is_about_other_field(text: &str, path: &[String]) -> bool {
    match tokens(text)[..] {
        [Token::Word(subject), verb, _] if verb.is("is") => {
            !is_one_of("field value this it", subject)
                && path
                    .last()
                    .is_none_or(|name| !normalize(subject).ends_with(&normalize(name)))
        }
        _ => false,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a str),
    Quoted(&'a str),
    Colon,
    Comma,
}

impl Token<'_> {
    fn is(self, word: &str) -> bool {
        matches!(self, Self::Word(it) if it.eq_ignore_ascii_case(word))
    }

    fn is_one_of(self, words: &str) -> bool {
        words.split(' ').any(|word| self.is(word))
    }
}

fn tokens(clause: &str) -> Vec<Token<'_>> {
    let is_in_word = |it: char| it.is_alphanumeric() || "_-$@./[]".contains(it);
    let mut tokens = Vec::new();
    let mut rest = clause;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        // The apostrophe of "can't" starts no name.
        let quoted = after
            .split_once(first)
            .filter(|(inside, _)| QUOTES.contains(&first) && !inside.contains(' '));
        if let Some((inside, after)) = quoted {
            tokens.push(Token::Quoted(inside));
            rest = after;
        } else if is_in_word(first) && !"[]".contains(first) {
            let (word, after) =
                rest.split_at(rest.find(|it| !is_in_word(it)).unwrap_or(rest.len()));
            tokens.push(Token::Word(word.trim_end_matches('.')));
            rest = after;
        } else {
            match first {
                ':' => tokens.push(Token::Colon),
                ',' => tokens.push(Token::Comma),
                _ => {}
            }
            rest = after;
        }
    }
    tokens
}

/// The fields that a message names.
pub(super) fn named_fields(text: &str) -> Vec<Complaint> {
    let text = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace("(s)", "s");
    let mut complaints = Vec::new();
    for clause in text.split(['\n', ';']) {
        let tokens = tokens(clause);
        if tokens
            .iter()
            .any(|it| it.is_one_of("header headers cookie"))
        {
            continue;
        }
        let is_query = tokens.iter().any(|it| it.is_one_of("query querystring"));
        let found = (0..tokens.len()).flat_map(|at| {
            let (before, rest) = tokens.split_at(at);
            let mut found = after_phrase(before, rest);
            found.extend(before_predicate(before, rest));
            found.extend(go_validator(rest));
            found
        });
        complaints.extend(found.map(|complaint| Complaint {
            part: if is_query {
                Part::Query
            } else {
                complaint.part
            },
            ..complaint
        }));
    }
    complaints
}

fn complaint(problem: Problem, object: Option<&Location>, name: &str) -> Complaint {
    let own = Location::parse(name).path;
    let is_path = object.is_some() || own.len() > 1;
    let parent = object.map_or(&[][..], |it| &it.path);
    // axum's path to an unknown field ends in that field.
    let parent = parent.strip_suffix(own.as_slice()).unwrap_or(parent);
    Complaint {
        problem,
        part: object.map_or(Part::Body, |it| it.part),
        path: [parent, &own].concat(),
        naming: if is_path { Naming::Path } else { Naming::Name },
    }
}

/// Reads "unknown field `a`", "Unrecognized keys in object: 'a', 'b'" or "missing fields: a, b" at
/// the start of `tokens`.
fn after_phrase(before: &[Token<'_>], tokens: &[Token<'_>]) -> Vec<Complaint> {
    let Some((first, mut rest)) = tokens.split_first() else {
        return Vec::new();
    };
    let Some((_, problem)) = ADJECTIVES.iter().find(|(word, _)| first.is(word)) else {
        return Vec::new();
    };
    // "missing required field" is read from its first word.
    if before.last().is_some_and(|it| it.is("missing")) {
        return Vec::new();
    }
    while rest.first().is_some_and(|it| it.is_one_of(QUALIFIERS)) {
        rest = &rest[1..];
    }
    let names = match rest {
        [noun, Token::Word("in"), Token::Word("object"), list @ ..] | [noun, list @ ..]
            if noun.is_one_of(NOUNS) =>
        {
            names_in(list)
        }
        _ => Vec::new(),
    };
    let object = object_before(before);
    names
        .into_iter()
        .map(|name| complaint(*problem, object.as_ref(), name))
        .collect()
}

/// Quoted names, or bare ones that follow a colon and end the clause.
fn names_in<'a>(list: &[Token<'a>]) -> Vec<&'a str> {
    let after_colon = list.strip_prefix(&[Token::Colon]);
    let items = after_colon.unwrap_or(list).split(|it| *it == Token::Comma);
    let mut names = Vec::new();
    for item in items.clone() {
        match item {
            [Token::Quoted(name)] => names.push(*name),
            [Token::Quoted(name), ..] => {
                names.push(*name);
                break;
            }
            _ => break,
        }
    }
    if names.is_empty() && after_colon.is_some() {
        let bare = items.map(|item| match item {
            [Token::Word(name)] => Some(*name),
            _ => None,
        });
        names = bare.collect::<Option<_>>().unwrap_or_default();
    }
    names
}

/// The object that Fastify names in "body/boot must have required property", and axum in "target
/// type: boot: missing field".
fn object_before(before: &[Token<'_>]) -> Option<Location> {
    match before {
        [.., Token::Word(object), must, have] if must.is("must") && have.is("have") => {
            let root = object.split('/').next().unwrap_or(object);
            match root {
                // ajv's own name for the document.
                "data" => Some(Location::parse(&object[root.len()..])),
                _ => part_named(root).map(|_| Location::parse(object)),
            }
        }
        [.., kind, Token::Colon, Token::Word(path), Token::Colon] if kind.is("type") => {
            Some(Location::parse(path))
        }
        _ => None,
    }
}

/// Reads the names that end `before`, if `tokens` begin with a predicate such as "is required".
fn before_predicate(before: &[Token<'_>], tokens: &[Token<'_>]) -> Vec<Complaint> {
    let begins_with = |phrase: &str| {
        phrase
            .split(' ')
            .enumerate()
            .all(|(index, word)| tokens.get(index).is_some_and(|it| it.is(word)))
    };
    let Some((_, problem)) = PREDICATES.iter().find(|(phrase, _)| begins_with(phrase)) else {
        return Vec::new();
    };
    let mut names = Vec::new();
    let mut rest = before;
    loop {
        match rest {
            [earlier @ .., Token::Comma, Token::Quoted(name)] => {
                names.push(*name);
                rest = earlier;
            }
            [.., Token::Quoted(name)] => break names.push(*name),
            [.., noun, Token::Word(name)] if noun.is_one_of("field property") => {
                break names.push(*name);
            }
            _ => break,
        }
    }
    names
        .into_iter()
        .rev()
        .map(|name| complaint(*problem, None, name))
        .collect()
}

/// Reads "Key: 'Enroll.TenantID' Error:Field validation for 'TenantID' failed on the 'required'
/// tag".
fn go_validator(tokens: &[Token<'_>]) -> Option<Complaint> {
    let [
        Token::Word("Key"),
        Token::Colon,
        Token::Quoted(key),
        rest @ ..,
    ] = tokens
    else {
        return None;
    };
    let tag = rest.windows(2).find(|it| it[1].is("tag"))?[0];
    let mut path = Location::parse(key).path;
    // The first step is the struct's type, unless that has no name.
    if path.len() > 1 {
        path.remove(0);
    }
    (tag == Token::Quoted("required") && path.last().is_some_and(|it| is_name(it))).then_some(
        Complaint {
            problem: Missing,
            part: Part::Body,
            path,
            naming: Naming::GoStruct,
        },
    )
}
