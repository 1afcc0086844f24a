//! Reads the variables that systemd gives to the agent's unit, including those of the operator's
//! drop-ins (systemd.exec(5)).

use std::{fs, io};

use zbus::proxy::CacheProperties;

use super::{Variables, parse};

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Defaults {
    #[zbus(property(emits_changed_signal = "false"))]
    fn environment(&self) -> zbus::Result<Vec<String>>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Service",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1/unit/opensource_2dagent_2eservice"
)]
trait AgentUnit {
    #[zbus(property(emits_changed_signal = "false"), name = "Type")]
    fn service_type(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn pass_environment(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn state_directory(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn environment(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn environment_files(&self) -> zbus::Result<Vec<(String, bool)>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn unset_environment(&self) -> zbus::Result<Vec<String>>;
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UnitSettingsError {
    #[error("systemd: {0}")]
    Bus(#[from] zbus::Error),
    #[error("{path}: {error}")]
    File { path: String, error: io::Error },
    #[error("`retry` does not support the wildcard in `EnvironmentFile={path}`")]
    Wildcard { path: String },
}

/// `None` if the unit is missing or masked. Later sources override earlier ones.
pub(super) async fn variables(of_init: &Variables) -> Result<Option<Variables>, UnitSettingsError> {
    let bus = zbus::Connection::system().await?;
    let unit = AgentUnitProxy::builder(&bus).cache_properties(CacheProperties::No);
    let unit = unit.build().await?;
    // systemd gives a type only to a service whose file it has loaded.
    if unit.service_type().await?.is_empty() {
        return Ok(None);
    }
    let defaults = DefaultsProxy::builder(&bus).cache_properties(CacheProperties::No);
    let defaults = defaults.build().await?;

    let mut variables = assignments(&defaults.environment().await?);
    if let Some(directory) = unit.state_directory().await?.first() {
        variables.insert(
            "STATE_DIRECTORY".to_owned(),
            format!("/var/lib/{directory}"),
        );
    }
    for name in unit.pass_environment().await? {
        variables.extend(of_init.get(&name).map(|value| (name, value.clone())));
    }
    variables.extend(assignments(&unit.environment().await?));

    for (path, may_be_missing) in unit.environment_files().await? {
        if path.contains(['*', '?', '[']) {
            return Err(UnitSettingsError::Wildcard { path });
        }
        match fs::read(&path) {
            Ok(bytes) => variables.extend(parse(&bytes)),
            Err(error) if may_be_missing && error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(UnitSettingsError::File { path, error }),
        }
    }

    let unset = unit.unset_environment().await?;
    variables
        .retain(|name, value| !unset.contains(name) && !unset.contains(&format!("{name}={value}")));
    Ok(Some(variables))
}

fn assignments(entries: &[String]) -> Variables {
    entries
        .iter()
        .filter_map(|entry| entry.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}
