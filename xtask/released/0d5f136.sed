# Hidden functions that were renamed after this release. Its own programs and tests call them; other programs do not.
s/\bDraft::new_internal\b/Draft::from_source/g
s/\bForecast::of_internal\b/Forecast::for_scenario/g
s/\bPlan::new_internal\b/Plan::for_scenario/g
s/\bSchedule::new_internal\b/Schedule::generate/g
s/\bScript::of_internal\b/Script::from_faults/g
s/\brun\.scenario_internal\b/run.running_scenario/g
s/\bscenario_internal\b/load_scenario/g
s/\baction_internal\b/on_action/g
s/\bassign_internal\b/assign_shards/g
s/\bbegin_internal\b/begin_task/g
s/\bcheck_in_internal\b/on_check_in/g
s/\bcost_ms_internal\b/task_cost_ms/g
s/\bdecide_internal\b/decide_conditions/g
s/\bfault_periods_internal\b/expected_fault_periods/g
s/\bfaults_internal\b/applied_faults/g
s/\bfinish_internal\b/finish_task/g
s/\bfollow_internal\b/follow_run/g
s/\bhistory_internal\b/for_node/g
s/\binject_internal\b/add_rule/g
s/\binput_internal\b/on_input/g
s/\binspect_internal\b/inspect_state/g
s/\binterrupt_internal\b/interrupt_task/g
s/\bjoin_internal\b/add_to/g
s/\bmail_internal\b/mail_config/g
s/\bmerge_internal\b/merge_shards/g
s/\bparse_internal\b/to_scenario/g
s/\bperform_internal\b/perform_task/g
s/\bprepare_internal\b/prepare_shard/g
s/\bprepare_shard_internal\b/prepare_independent_shard/g
s/\bprepare_with_internal\b/prepare_run/g
s/\bprobe_internal\b/probe_task/g
s/\bput_mail_internal\b/set_mail/g
s/\brelease_mail_internal\b/release_mail_claim/g
s/\brules_internal\b/initial_rules/g
s/\bscaled_cost_ms_internal\b/scaled_task_cost_ms/g
s/\bscenario_with_source_internal\b/load_scenario_with_source/g
s/\bsearch_internal\b/search_schedules/g
s/\bselect_connection_fault_internal\b/connection_fault/g
s/\bselected_agents_internal\b/count_selected_agents/g
s/\bsimulate_internal\b/simulate_scenario/g
s/\bupdate_internal\b/apply_snapshot/g
s/\bwait_internal\b/wait_for_result/g
s/\bwatch_internal\b/watch_of/g
s/\bwrite_internal\b/save/g

# Hidden tasks and outputs that its tests match on.
/=> TaskOutput::Inspected(Box::new(NodeFacts {$/,/^ *})),$/ {
  s/Inspected(Box::new/Inspected { deadline_obstacle: None, facts: Box::new/
  s/^ *})),$/}) },/
}
s/^ *Task::DeleteNode { \.\. } => "DeleteNode",$/& _ => "a later task",/
s/\(SuiteEvent::Ended(index, outcome)) => table.record(index, outcome\))/\1.check)/
# The hidden options of an agent process.
s/^ *install: args\.install,$/& builds: None,/
# The hidden `--tempo` of a prepared run.
s/\(run_prepared_by(.*options\.run,\) frontend)/\1 Default::default(), frontend)/
# The hidden data of the dashboard.
s/^\( *\)result\.details\.traffic\.clone(),$/\1\&result.details,/
# The hidden scenario's parser also takes `--ramp`.
s/\(parse_redacted("s", &scenario\.text,\) Default::default())/\1 scenario.adjustments())/
# The hidden reports take the complete result.
s/console::reports::html_internal(&result, &result\.details)/console::reports::Format::Html.render(\&result)/
s/\bmarkdown_internal(&result, &result\.details)/markdown_report(\&result)/
