//! Identifies this build in results.

pub(crate) const NAME: &str = env!("CARGO_PKG_NAME");

/// The version with the build ID. All shards of a run must have the same.
pub(crate) const VERSION_WITH_BUILD: &str =
    concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILD_ID"));

/// The program's name and version, as recorded in results.
pub(crate) const VERSION: (&str, &str) = (NAME, VERSION_WITH_BUILD);

/// The commit that the binary was built from, if known.
pub(crate) const COMMIT: Option<&str> = match option_env!("LOADGEN_COMMIT") {
    None => option_env!("BUILD_COMMIT"),
    commit => commit,
};
