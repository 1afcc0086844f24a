//! The dialog in which the user picks or types a fault. This crate cannot parse one, so the caller
//! describes or rejects the text.

use std::fmt;

use ratatui::text::Line;

use crate::key::Key;
use crate::paste::{self, FIELD_CHARS_MAX, Paste, PasteError};
use crate::screen::strip_controls;
use crate::text::wrapped_lines;
use crate::theme::{Theme, Tone};

/// The width of the first column.
const LABEL_WIDTH: usize = 14;
const HINT: &str = "Type ,share=30% or ,lasts=2m to change it, or type or paste any fault.";

/// A fault in the dialog's list.
#[derive(Debug, Clone)]
pub struct FaultChoice {
    pub label: &'static str,
    /// In the syntax of `--fault`.
    pub text: String,
}

/// What a valid text would do.
#[derive(Debug, Clone)]
pub struct FaultPreview {
    pub effect: String,
    pub share: String,
    pub duration: String,
}

/// A request about faults that the caller must respond to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultRequest {
    Preview(String),
    Inject(String),
    EndAll,
}

/// Why a fault cannot be injected.
#[derive(Debug, Clone)]
pub enum InjectionError {
    Replay,
    /// The caller has offered no faults.
    Unsupported,
    /// The run rejects this fault, or all faults, with this message.
    Rejected(String),
}

impl fmt::Display for InjectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replay => "a replay cannot be changed; inject faults in `loadgen run`",
            Self::Unsupported => "this program cannot inject faults",
            Self::Rejected(message) => message,
        })
    }
}

impl std::error::Error for InjectionError {}

#[derive(Debug, Clone)]
pub(crate) struct FaultDialog {
    /// Never empty.
    choices: Vec<FaultChoice>,
    selected: usize,
    text: String,
    /// Until the user edits a choice, typing replaces it.
    is_edited: bool,
    /// While it is set, Enter does nothing, because the text is not the one that the user pasted.
    paste_error: Option<PasteError>,
    /// The caller's response to the current text.
    pub(crate) response: Option<Result<FaultPreview, InjectionError>>,
}

impl FaultDialog {
    pub(crate) fn new(choices: &[FaultChoice]) -> Option<Self> {
        Some(Self {
            text: choices.first()?.text.clone(),
            choices: choices.to_vec(),
            selected: 0,
            is_edited: false,
            paste_error: None,
            response: None,
        })
    }

    pub(crate) fn preview_request(&self) -> FaultRequest {
        FaultRequest::Preview(self.text.clone())
    }

    pub(crate) fn press(&mut self, key: Key) -> Option<FaultRequest> {
        match key {
            Key::Enter if self.paste_error.is_some() => return None,
            Key::Enter => return Some(FaultRequest::Inject(self.text.clone())),
            Key::Down | Key::Tab => self.select(self.selected + 1),
            Key::Up | Key::BackTab => self.select(self.selected + self.choices.len() - 1),
            Key::Backspace => {
                self.text.pop();
                self.is_edited = true;
            }
            Key::Char(char) if self.text.chars().count() < FIELD_CHARS_MAX => {
                if !self.is_edited && char != ',' {
                    self.text.clear();
                }
                self.text.push(char);
                self.is_edited = true;
            }
            _ => return None,
        }
        self.paste_error = None;
        self.response = None;
        Some(self.preview_request())
    }

    /// Enters the text as typing would, but never injects it.
    pub(crate) fn paste(&mut self, paste: &Paste) -> Option<FaultRequest> {
        match self.text_with(paste) {
            Ok(text) => {
                self.text = text;
                self.is_edited = true;
                self.paste_error = None;
                self.response = None;
                Some(self.preview_request())
            }
            Err(error) => {
                self.paste_error = Some(error);
                self.response = Some(Err(InjectionError::Rejected(error.to_string())));
                None
            }
        }
    }

    fn text_with(&self, paste: &Paste) -> Result<String, PasteError> {
        let line = paste.line()?;
        let pasted = without_shell_syntax(&line);
        let mut text = if self.is_edited || pasted.starts_with(',') {
            self.text.clone()
        } else {
            String::new()
        };
        paste::append(&mut text, pasted)?;
        Ok(text)
    }

    fn select(&mut self, index: usize) {
        self.selected = index % self.choices.len();
        self.text.clone_from(&self.choices[self.selected].text);
        self.is_edited = false;
    }

    /// The rows within the border. The list gives way if they do not fit.
    pub(crate) fn lines(&self, theme: Theme, width: usize, height: usize) -> Vec<Line<'static>> {
        let rows = |tone, label: &str, text: &str| {
            let text = format!("{label:<LABEL_WIDTH$}{text}");
            wrapped_lines(theme, tone, &text, width, LABEL_WIDTH)
        };

        let mut form = rows(Tone::Heading, "Fault", &format!("{}_", self.text));
        match &self.response {
            Some(Ok(preview)) => {
                form.extend(rows(Tone::Fault, "Effect", &preview.effect));
                form.extend(rows(Tone::Plain, "Share", &preview.share));
                form.extend(rows(Tone::Plain, "Duration", &preview.duration));
            }
            Some(Err(error)) => form.extend(rows(
                Tone::Bad,
                "Error",
                &strip_controls(&error.to_string()),
            )),
            None => {
                form.extend(rows(
                    Tone::Muted,
                    "Effect",
                    "not a valid fault yet; Enter shows why",
                ));
                form.extend([Line::default(), Line::default()]);
            }
        }

        let mut lines = Vec::new();
        for (index, choice) in self.choices.iter().enumerate() {
            let is_chosen = index == self.selected && self.text.starts_with(&choice.text);
            let (tone, marker) = if is_chosen {
                (Tone::Heading, '>')
            } else {
                (Tone::Plain, ' ')
            };
            lines.extend(rows(
                tone,
                &format!("{marker} {}", choice.label),
                &choice.text,
            ));
        }
        lines.extend(wrapped_lines(theme, Tone::Muted, HINT, width, 0));
        if lines.len() + form.len() > height {
            lines.clear();
        }
        lines.extend(form);
        lines.truncate(height);
        lines
    }
}

/// The fault in text that was copied from a command or a page, such as `--fault '503,share=30%'`.
fn without_shell_syntax(text: &str) -> &str {
    let text = unquoted(text);
    let value = text
        .strip_prefix("--fault")
        .and_then(|rest| rest.strip_prefix([' ', '=']));
    value.map_or(text, |value| unquoted(value.trim()))
}

fn unquoted(text: &str) -> &str {
    let within = |quote: char| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    };
    ['\'', '"', '`']
        .into_iter()
        .find_map(within)
        .unwrap_or(text)
}
