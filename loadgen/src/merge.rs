//! `loadgen merge`: evaluates the results of several shards as one run.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use fleet::metrics::report::redacted_tags;
use fleet_cli::options::yes_or_no;
use fleet_cli::run::{
    PREVIOUS_RESULT, RESULT, SavedResult, conclude_run, create_result_directory, not_started,
};
use fleet_cli::{Usage, parse_tags};
use results::{Exit, SUITE_FILE};

pub(crate) const EXAMPLES: &str = "\
Examples:
  loadgen run steady --shard 0/2 --start-at 2027-01-15T10:00:00Z --out a
  loadgen run steady --shard 1/2 --start-at 2027-01-15T10:00:00Z --out b
  loadgen merge a b --out both

If a shard is missing, the verdict is OVERLOADED.";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Each shard's result.json, or the directory that contains it.
    #[arg(value_name = "FILE|DIR", required = true)]
    results: Vec<PathBuf>,
    /// Directory for the merged results [default: a new one under loadgen-results].
    #[arg(long, value_name = "DIR", env = "LOADGEN_OUT")]
    out: Option<PathBuf>,
    /// Print a JSON object with verdict, exit_code, reason and result.
    #[arg(long, env = "LOADGEN_JSON", value_parser = yes_or_no())]
    json: bool,
    /// Record what the run tested, such as pool=20. Repeatable. It replaces the shards' tag of
    /// the same name.
    #[arg(
        long = "tag",
        value_name = "NAME=VALUE",
        env = "LOADGEN_TAG",
        hide_env_values = true
    )]
    tags: Vec<String>,
}

impl Options {
    /// The values of `--out` and `--json`, unless reserving that directory would harm an input.
    pub(crate) fn output(&self) -> Option<(&Path, bool)> {
        let out = self.out.as_deref()?;
        let is_safe = replaced_input(out, &self.results).is_none();
        is_safe.then_some((out, self.json))
    }
}

pub(crate) fn merge(options: Options) -> Result<Exit, Usage> {
    if let Some(out) = &options.out
        && let Some(path) = replaced_input(out, &options.results)
    {
        return Err(Usage(format!(
            "{}: --out would replace it; choose another directory",
            path.display()
        )));
    }
    let read = |path: &PathBuf| {
        let result = crate::result_file::read(path)?;
        match result.shard {
            Some(_) => Ok(result),
            None => Err(Usage(format!(
                "{}: it is not the result of a shard; see `loadgen run --shard`",
                path.display()
            ))),
        }
    };
    let shards = options.results.iter().map(read).collect::<Result<_, _>>()?;
    let (mut result, decision) =
        fleet::live::distributed::merge_shards(shards).map_err(|it| Usage(it.to_string()))?;
    let tags = parse_tags(&options.tags, &result.details.parameters)?;
    result.details.tags.extend(redacted_tags(&tags));
    let out = match create_result_directory(options.out, &result.run.scenario) {
        Ok(out) => out,
        Err(error) => return Ok(not_started(vec![error], options.json)),
    };
    let saved = SavedResult::save(&result, &out);
    Ok(conclude_run(&result, Some(saved), decision, options.json))
}

/// The first of `inputs` that would be renamed or replaced when the earlier results in `out` are
/// set aside.
pub(crate) fn replaced_input<'a>(out: &Path, inputs: &'a [PathBuf]) -> Option<&'a PathBuf> {
    let out = fs::canonicalize(out).ok()?;
    let replaced = [RESULT, PREVIOUS_RESULT].map(|name| fs::canonicalize(out.join(name)).ok());
    // The results in a suite's subdirectories are set aside too.
    let has_suite = out.join(SUITE_FILE).exists();
    inputs.iter().find(|input| {
        fs::canonicalize(crate::result_file::file_of(input)).is_ok_and(|file| {
            (has_suite && file.starts_with(&out)) || replaced.contains(&Some(file))
        })
    })
}
