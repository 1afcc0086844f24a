"""The reference portal on PostgreSQL, with real causes of slowness. It measures the findings of `loadgen run`."""
