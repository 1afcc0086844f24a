//! Checks the dashboard's screenshots, which are rendered from a stored result in the same way as by
//! `loadgen view`.
//!
//! `cargo xtask pictures` regenerates them.

#![expect(
    clippy::disallowed_methods,
    reason = "xtask regenerates the files by running this test, which cannot take options"
)]

use std::fs;
use std::path::Path;

use record::internal::RunResult;
use top::{Key, Theme, screenshot};

use super::load_replay;

/// If this environment variable is set, the test overwrites the screenshots.
const REGENERATE_VARIABLE: &str = "DRAW_PICTURES";

/// Each screenshot's name, view key, seconds before the end, columns and rows.
const PICTURES: [(&str, char, usize, u16, u16); 3] = [
    ("overview", '1', 140, 136, 38),
    ("overview-80x24", '1', 140, 80, 24),
    ("endpoints", '2', 140, 80, 36),
];

#[test]
fn screenshots_are_up_to_date() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/pictures");
    let result = RunResult::read(&fs::read(directory.join("example.json")).unwrap()).unwrap();
    let theme = Theme {
        color: true,
        ascii: false,
    };
    for (name, view, before_end, columns, rows) in PICTURES {
        let (mut screen, mut replay) = load_replay(theme, &result);
        (0..before_end).for_each(|_| replay.press(Key::Left));
        replay.show(&mut screen);
        screen.press(Key::Char(view));
        let svg = screenshot::svg(&screen, columns, rows);
        let file = directory.join(format!("{name}.svg"));
        match std::env::var_os(REGENERATE_VARIABLE) {
            Some(_) => fs::write(&file, svg).unwrap(),
            None => assert!(
                fs::read_to_string(&file).unwrap_or_default() == svg,
                "{} is out of date; run `cargo xtask pictures`",
                file.display()
            ),
        }
    }
}
