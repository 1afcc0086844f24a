//! The expressions of `[[check]]`: each is true, false, an error with a remedy, or rejected before
//! the run.

use protocol::endpoint::Endpoint;
use scenario::{CheckedResponse, CompiledChecks, Scenario};

fn outcome(expression: &str) -> String {
    let text = format!(
        "name = 's'\nduration = '1m'\npopulation = [{{ name = 'n', count = 1 }}]\n\
         expect = [{{ enrolled = {{ exactly = 'all' }} }}]\n[[check]]\nname = 'c'\nthat = {expression:?}"
    );
    let checks = match Scenario::parse("s", &text) {
        Ok(scenario) => CompiledChecks::new(&scenario.checks),
        Err(errors) => return format!("rejected: {}", errors.to_json()[0]["what"]),
    };
    let response = CheckedResponse {
        endpoint: Endpoint::Sync,
        status: 200,
        headers: vec![("content-type", b"application/json; charset=utf-8"), ("content-length", b"90")],
        body: br#"{"n": 2, "s": "hunter2", "on": true, "nil": null, "list": [{"a": 1, "b": "x"}, {"a": 2}]}"#,
        request: b"",
        node: "n1",
        cluster: "c1",
    };
    let outcome = checks.run(&response).remove(0).1;
    outcome.map_or_else(|cause| format!("failed: {cause}"), |()| "passed".to_owned())
}

/// Each line is an expression, and after `=>` a part of its message.
fn assert_all(verdict: &str, lines: &str) {
    let wrong: Vec<_> = lines
        .lines()
        .filter_map(|line| {
            let (expression, part) = line.split_once(" => ").unwrap_or((line, ""));
            let outcome = outcome(expression.trim());
            let is_right = outcome.starts_with(verdict)
                && outcome.contains(part)
                && !outcome.contains("hunter2");
            (!is_right).then(|| format!("{line}: {outcome}"))
        })
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn correct_expressions_pass() {
    assert_all(
        "passed",
        "200 <= status < 300 and status in range(200, 300) and status not in (404, 500) and status // 100 == 2.0
        headers['Content-Type'].startswith('application/json') and 'Content-Length' in headers
        headers.content_type.split(';')[0].strip().upper().endswith(('XML', 'JSON'))
        headers['content-length'].isdigit() and headers['content-length'] | int < 100
        headers.etag is not defined or headers.etag | length > 2
        headers.get('etag', '') == '' and 'n' in body.keys() and 2 in body.values() and body.items() | length == 5
        body.nil.a.b | default(0) == 0 and body.n | default(body.other) == 2 and body.nil | default(1, true) == 1
        request.a.b is defined or body.nil is none and body.nil != 'x' and body.s != none and not body.nil
        (body.nil or 'x') == 'x' and (1 if body.on else 2) == 1 and -body.n < 0 and body.on is true
        body.list | map(attribute='a') | list == [1, 2] and body.list | sum(attribute='a') == 3
        body.list | selectattr('b', 'defined') | selectattr('b', 'eq', 'x') | list | length == 1
        body.list | map(attribute='b') | map('default', 'y') | join(',') == 'x,y'
        body.list | map(attribute='b') | select('defined') | first == 'x'
        body.list | rejectattr('a', 'in', [1]) | list == [{'a': 2}] and body.list[-1] == dict(a=2)
        body.s[:2] ~ node[1:] == 'hu1' and '%s-%03d' | format(cluster, 7) == 'c1-007'
        body.s.find('n') == 2 and body.s.count('t') == 1 and body.s.lstrip('uh').removesuffix('2') == 'nter'
        '-'.join([node, cluster]).replace('1', '') == 'n-c' and node is startingwith 'n' and node < 'o'
        '1.10' | split('.') | map('int') > [1, body.n] and 'nil' in body | tojson and endpoint == 'sync'",
    );
}

#[test]
fn wrong_types_and_missing_values_do_not_pass() {
    assert_all(
        "failed",
        "headers['strict-transport-security'] is not none => strict-transport-security
        body.typo is not string => `body.typo`; test it with `is defined`
        body.typo is sequence => missing
        body.typo is ne(1) => missing
        1 not in [body.typo] => missing
        body.typo | tojson != '' => missing
        body.typo.debug is not defined => missing
        body.typo.debug is undefined => missing
        body.list | selectattr('typo', 'eq', 1) | length == 0 => missing
        body.list | selectattr('typo') | length == 0 => missing
        body.list | sum(attribute='typo') < 5 => missing
        body.list | map(attribute='typo') | unique | length == 1 => missing
        3 not in body.list | map(attribute='typo') => missing
        body.s > 5 => `| int`
        body.s is gt(5) => `| int`
        body.n != '2' => `| int`
        body.n not in ['2', none] => `| int`
        body.list | selectattr('a', 'eq', '1') | length == 0 => `| int`
        body.on != 'true' => JSON boolean
        body.list > 5 => `| length`
        body.nil < 5 => `is not none`
        body.nil | int < 5 => `is not none`
        body.s | bool => compare it
        body.s is not odd => does not accept
        body.n.startswith('2') => does not accept
        headers['content-length'] > '1000' => orders numbers as text
        'Content-Type' not in headers => is false
        headers['Content-Type'] is undefined => is false
        body.on is number => is false",
    );
}

#[test]
fn errors_are_found_in_any_branch() {
    assert_all(
        "rejected",
        "headers['content-length'] > 1000000 => `| int`
        status not in ['500'] => `| int`
        status == 200 or text.startsWith('a') => startsWith
        status == 200 or text | lenght > 0 => lenght
        status == 200 or text is nil => nil
        status == 200 or bdy.a => bdy
        body.list | map('lowr') | length > 0 => lowr
        body.list | selectattr('a', 'match', 'b') | length > 0 => match
        range is defined => range
        len(text) > 0 => | length
        text.startswith() => arguments
        headers.get('etag') != 'a' => default
        'a' and 'n' in text => constant
        status == 200 or 204 => constant
        endpoint != 'synk' => synk
        headers.etag => true or false",
    );
    assert_all(
        "rejected",
        &format!("status{} > 0 => nested", "+1".repeat(490)),
    );
    assert_all("passed", &format!("status{} > 0", "+1".repeat(75)));
}

#[test]
fn wrong_arguments_are_rejected_with_the_right_form() {
    assert_all(
        "rejected",
        "text | replace('a') != '' => too few arguments; write `replace(old, new, [count])`
        status == 200 or text | replace('a', 'b', 1, 2) != '' => too many
        text | replace('a', 'b', 'c') != '' => text as `count`
        text | replace(old='a', new='b') != '' => unknown named argument `old`
        text | length(1) > 0 => too many arguments; write `length`
        body.list | sort(atribute='a') != [] => atribute
        body.list | sort('a') != [] => [attribute=…]
        body.list | sum('a', attribute='a') > 0 => twice
        body.list | groupby != [] => too few
        body.list | map != [] => map(attribute='NAME')
        body.list | map('replace', 'a') != [] => `replace` too few
        body.list | select('eq') != [] => `eq` too few
        body.list | selectattr != [] => too few
        body.list | rejectattr('a', 'odd', 1) != [] => `odd` too many
        status is divisibleby => too few
        status is not odd(1) => too many
        text is startingwith('a', 'b') => too many
        status in range() => too few
        status in range(1, 2, 3, 4) => too many
        body == dict(body, body) => too many",
    );
    assert_all(
        "passed",
        "body.s | replace('h', 'H', count=1) == 'Hunter2' and body.n | round(precision=1) == 2
        body.list | groupby(attribute='a') | length == body.list | groupby('a') | length
        body.list | map(attribute='b', default='y') | map('replace', 'x', 'z', count=1) | join(d='') == 'zy'
        body.list | select | length == 2 and [1] | chain([2], [3]) | length == 3",
    );
}

#[test]
fn memory_is_bounded() {
    assert_all(
        "failed",
        "('a' * 99999999 ~ 'b' * 99999999) != text => cost limit
        ([text * 10000] * 9000) | join != '' => cost limit
        ([[[text] * 1000] * 1000] * 1000) | string != '' => cost limit
        [text] | batch(9000, text * 9000) | string != '' => cost limit
        '%1500000000s' | format(text) != '' => cost limit
        ['%.1500000000f'] | map('format', status) != [] => cost limit
        body | tojson(indent=500000000) != '' => cost limit
        text | indent(1500000000) != '' => cost limit
        (text * 1000).replace('', text * 1000) != '' => cost limit
        range(9000) | map('string') | map('replace', '1', text * 1000) != [] => cost limit",
    );
}
