# Hidden tasks and outputs that its tests build or match on.
s/controllers_responded: self\.is_healthy,/leases: Vec::new(),/
s/^ *Task::UndoDatastore { \.\. } => "UndoDatastore",$/& _ => "a later task",/
s/CommitDatastore UndoDatastore$/& LeaveCluster/
# Hidden options of the portal model, which its loadgen passes.
s/^use fleet::internal::{MAX_LAG, ModelOptions, SEQUENCES, Steps};$/use fleet::internal::{MAX_LAG, ModelOptions, Steps}; const SEQUENCES: u16 = 1;/
s/sequences: options\.sequences,$/sequences: Some(options.sequences), may_restart: false, time_limit: None,/
s/session\.plan(&cases, model, max_lag, /&None, /
s/\.map(|it| format!(" --steps {}", it\.steps));/.and_then(|it| Some(format!(" --steps {}", it.steps.as_ref()?)));/
# The hidden options of an agent process.
s/^ *install: args\.install,$/& builds: None,/
# The hidden `--tempo` of a prepared run.
s/\(run_prepared_by(.*options\.run,\) frontend)/\1 Default::default(), frontend)/
# The hidden data of the dashboard.
s/^\( *\)result\.details\.traffic\.clone(),$/\1\&result.details,/
# The hidden scenario's parser also takes `--ramp`.
s/\(parse_redacted("s", &scenario\.text,\) Default::default())/\1 scenario.adjustments())/
# The hidden reports take the complete result.
s/console::reports::html_with_details(&result, &result\.details)/console::reports::Format::Html.render(\&result)/
s/\bmarkdown_with_details(&result, &result\.details)/markdown_report(\&result)/
s/\bof_run_with_details(&result, &result\.details)/run_suite(\&result)/
# The hidden description of a managed service.
s/(managed\.wants)/(managed.render)/
s/\(ManagedService::of(.*)\)\.looks;/\1.inputs;/
