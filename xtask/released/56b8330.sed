# Hidden tasks and outputs that its tests build or match on.
s/controllers_responded: self\.is_healthy,/leases: Vec::new(),/
s/^ *Task::UndoDatastore { \.\. } => "UndoDatastore",$/& _ => "a later task",/
s/CommitDatastore UndoDatastore$/& LeaveCluster/
