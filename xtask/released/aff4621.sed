# These tests use only hidden items, whose diagnosis was replaced.
/^\/\/! Tests the findings on series from a queueing model/,$d
# `Expected` has a new kind.
s/^\( *\)\$(Expected::\$Kind { \.\. } => .*$/&\n\1_ => \&[],/
