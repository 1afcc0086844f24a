# A private file that its tests include is now a hidden module.
/^#\[path = ".*\/process\/host\/etcd_snapshot\.rs"\]$/d
s/^mod etcd_snapshot;$/use mock_portal::internal::node_services::etcd_snapshot;/
# The hidden `--tempo` of a prepared run.
s/\(run_prepared_by(.*options\.run,\) frontend)/\1 Default::default(), frontend)/
# The hidden data of the dashboard.
s/^\( *\)result\.details\.traffic\.clone(),$/\1\&result.details,/
# The hidden scenario's parser also takes `--ramp`.
s/\(parse_redacted("s", &scenario\.text,\) Default::default())/\1 scenario.adjustments())/
# The hidden health of a node.
s/health\.is_applied\b/health.unapplied().is_none()/
# Each folder of the hidden S3 stand-in has its own nodes.
s/s3(vec!\[folder\], vec!\[root\])/s3(vec![(folder, vec![root])])/
# The hidden reports take the complete result.
s/console::reports::html_with_details(&result, &result\.details)/console::reports::Format::Html.render(\&result)/
s/\bmarkdown_with_details(&result, &result\.details)/markdown_report(\&result)/
s/\bof_run_with_details(&result, &result\.details)/run_suite(\&result)/
# The hidden description of a managed service.
s/(managed\.wants)/(managed.render)/
s/\(ManagedService::of(.*)\)\.looks;/\1.inputs;/
