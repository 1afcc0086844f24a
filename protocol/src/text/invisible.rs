//! Names characters that an editor does not show, or shows as an ordinary space.

/// Describes the first invisible character of `text`, such as `U+00A0 (no-break space)`. Spaces,
/// tabs and line breaks do not count.
pub fn describe_invisible(text: &str) -> Option<String> {
    text.chars().find_map(|char| {
        let name = name_of(char)?;
        Some(format!("U+{:04X} ({name})", u32::from(char)))
    })
}

/// The line of `text` that has the byte at `offset`, for an error in a file that a user wrote.
#[derive(Debug, Clone, Copy)]
pub struct SourceLine<'a> {
    /// Counted from 1.
    number: usize,
    text: &'a str,
}

impl<'a> SourceLine<'a> {
    pub fn at(source: &'a str, offset: usize) -> Self {
        let before = source.bytes().take(offset);
        let index = before.filter(|byte| *byte == b'\n').count();
        Self {
            number: index + 1,
            text: source.lines().nth(index).unwrap_or_default(),
        }
    }

    /// Puts the line number before `message`, and names an invisible character of the line after
    /// it.
    pub fn describe(self, message: &str) -> String {
        let number = self.number;
        match describe_invisible(self.text) {
            Some(character) => format!(
                "line {number}: {message}; the line contains the invisible character {character}"
            ),
            None => format!("line {number}: {message}"),
        }
    }
}

fn name_of(char: char) -> Option<&'static str> {
    Some(match char {
        ' '..='~' | '\t' | '\n' | '\r' => return None,
        '\u{a0}' => "no-break space",
        '\u{ad}' => "soft hyphen",
        '\u{200b}' => "zero-width space",
        '\u{200c}' => "zero-width non-joiner",
        '\u{200d}' => "zero-width joiner",
        '\u{2028}' => "line separator",
        '\u{2029}' => "paragraph separator",
        '\u{202f}' => "narrow no-break space",
        '\u{2060}' => "word joiner",
        '\u{3000}' => "ideographic space",
        '\u{feff}' => "byte order mark",
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            "text direction mark"
        }
        '\u{fe00}'..='\u{fe0f}' | '\u{e0100}'..='\u{e01ef}' => "variation selector",
        '\u{115f}' | '\u{1160}' | '\u{2800}' | '\u{3164}' | '\u{ffa0}' => "blank filler",
        '\u{34f}'
        | '\u{180b}'..='\u{180f}'
        | '\u{2061}'..='\u{206f}'
        | '\u{e0000}'..='\u{e007f}' => "format character",
        _ if char.is_control() => "control character",
        _ if char.is_whitespace() => "typographic space",
        _ => return None,
    })
}
