//! Stores the shards' results and their merge, and prints the verdict.

use std::path::{Path, PathBuf};

use agent_drive::files::{Durability, replace};
use fleet::live::distributed::merge_shards;
use fleet_cli::output::{one_line, print_diagnostic};
use fleet_cli::run::{
    SavedResult, conclude_run, create_result_directory, interrupted, not_started,
};
use fleet_kubernetes::Outcome;
use results::{Decision, Exit, RunResult};

/// How the command ends.
pub(super) enum Verdict {
    Evaluated {
        result: Box<RunResult>,
        saved: SavedResult,
        decision: Decision,
    },
    Aborted(Vec<String>),
    Interrupted(String),
}

impl Verdict {
    pub(super) fn store(
        outcome: Result<Outcome, String>,
        is_interrupted: bool,
        out: Option<PathBuf>,
    ) -> Self {
        let Outcome {
            mut results,
            problems,
        } = outcome.unwrap_or_else(|error| Outcome {
            results: Vec::new(),
            problems: vec![error],
        });
        let Some(first) = results.first() else {
            return if is_interrupted {
                Self::Interrupted("interrupted before any shard had a result".to_owned())
            } else {
                Self::Aborted(problems)
            };
        };

        let out = match create_result_directory(out, &first.run.scenario) {
            Ok(out) => out,
            Err(error) => return Self::Aborted(vec![error]),
        };

        for result in &mut results {
            if is_interrupted {
                result.interrupted = true;
                result.stopped = None;
            }
            if let Err(error) = store_shard(result, &out.join("shards")) {
                print_diagnostic(&format!(
                    "{}: cannot store a shard's result: {error}",
                    out.display()
                ));
            }
        }

        match merge_shards(results) {
            Ok((mut result, decision)) => {
                result.notes.extend(problems);
                let saved = SavedResult::save(&result, &out);
                Self::Evaluated {
                    result: Box::new(result),
                    saved,
                    decision,
                }
            }
            Err(error) => Self::Aborted(vec![error.to_string()]),
        }
    }

    /// Whether the merged result is on this machine.
    pub(super) fn is_stored(&self) -> bool {
        matches!(self, Self::Evaluated { saved, .. } if saved.path().is_some())
    }

    pub(super) fn print(self, json: bool) -> Exit {
        match self {
            Self::Evaluated {
                result,
                saved,
                decision,
            } => conclude_run(&result, Some(saved), decision, json),
            Self::Aborted(problems) => {
                not_started(problems.iter().map(|it| one_line(it)).collect(), json)
            }
            Self::Interrupted(reason) => interrupted(&reason, json),
        }
    }
}

fn store_shard(result: &RunResult, directory: &Path) -> std::io::Result<()> {
    let index = result.shard.as_ref().map_or(0, |it| it.id.index);
    std::fs::create_dir_all(directory)?;
    replace(
        &directory.join(format!("{index}.json")),
        0o666,
        result.to_text().as_bytes(),
        Durability::ProgramEnd,
    )
}
