//! Identifies this build in results.

/// The program's name and version with the build ID, as recorded in results. All shards of a run
/// must have the same.
pub(crate) const VERSION: (&str, &str) = (
    env!("CARGO_PKG_NAME"),
    concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILD_ID")),
);

/// The commit that the binary was built from, if known.
pub(crate) const COMMIT: Option<&str> = match option_env!("LOADGEN_COMMIT") {
    None => option_env!("BUILD_COMMIT"),
    commit => commit,
};
