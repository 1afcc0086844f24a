# These tests use only hidden items, whose diagnosis was replaced.
/^\/\/! Tests the findings on series from a queueing model/,$d
# `Expected` has a new kind.
s/^\( *\)\$(Expected::\$Kind { \.\. } => .*$/&\n\1_ => \&[],/
# A private file that its tests include is now a hidden module.
/^#\[path = ".*\/process\/host\/etcd_snapshot\.rs"\]$/d
s/^mod etcd_snapshot;$/use mock_portal::internal::node_services::etcd_snapshot;/
# The hidden description of a managed service.
s/(managed\.wants)/(managed.render)/
s/\(ManagedService::of(.*)\)\.looks;/\1.inputs;/
