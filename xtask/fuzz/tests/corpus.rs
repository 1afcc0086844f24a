//! Runs each fuzz target on its seed corpus, without libFuzzer.

#![expect(
    clippy::unwrap_used,
    reason = "a failed unwrap shows the line at which the test failed"
)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use fuzz::TARGETS;

#[test]
fn each_target_passes_on_its_corpus() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut unused: BTreeSet<_> = names(&corpus);
    for (name, target) in TARGETS {
        assert!(unused.remove(*name), "corpus/{name} is missing");
        let inputs = names(&corpus.join(name));
        assert!(!inputs.is_empty(), "corpus/{name} is empty");
        for input in inputs {
            println!("{name}/{input}");
            target(&fs::read(corpus.join(name).join(input)).unwrap());
        }
    }
    assert!(
        unused.is_empty(),
        "corpus directories without a target: {unused:?}"
    );
}

fn names(directory: &Path) -> BTreeSet<String> {
    let files = fs::read_dir(directory).unwrap();
    files
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect()
}
