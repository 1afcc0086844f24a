//! Checks that a dialect fits a scenario before the run starts.

use agent_drive::client::read_dialect;
use protocol::dialect::{Dialect, LabelError, Message};
use results::population::Protocol;
use scenario::Scenario;

use super::options::{ExternalOptions, Options};
use crate::plan::NotStarted;
use crate::plan::secrets::register_credentials;

/// The dialect of the embedded portal and its agents. It is the default if the run has an external
/// target.
///
/// # Errors
/// If the file is invalid, or does not fit the scenario.
pub(crate) fn embedded_dialect(
    options: &Options,
    external: &ExternalOptions,
    scenario: &Scenario,
) -> Result<Dialect, NotStarted> {
    let (None, Some(path)) = (&options.portal, &external.client.dialect) else {
        return Ok(Dialect::default());
    };
    let dialect = read_dialect(path).map_err(|error| NotStarted::Usage(vec![error]))?;
    check_dialect(&dialect, scenario)?;
    Ok(dialect)
}

/// Checks that every population has the labels that the dialect uses, and needs no field that it
/// omits.
pub(super) fn check_dialect(dialect: &Dialect, scenario: &Scenario) -> Result<(), NotStarted> {
    register_credentials(dialect, scenario);
    scenario
        .check_parameter_labels(agent_drive::secrets::is_secret_label)
        .map_err(|errors| NotStarted::Usage(vec![errors.to_string()]))?;

    let mut errors = Vec::new();
    let populations = scenario.populations.iter();
    for population in populations.filter(|it| it.protocol == Protocol::Pbx) {
        let name = &population.name;
        match dialect.with_labels(&population.labels) {
            Ok(_) => {}
            Err(error @ LabelError::Missing(_)) => errors.push(format!(
                "--dialect: population `{name}`: {error}, or in the population's `labels`"
            )),
            Err(error @ (LabelError::Invalid { .. } | LabelError::TooLong { .. })) => {
                errors.push(format!("--dialect: population `{name}`: {error}"));
            }
        }
        if dialect.omits(Message::EnrollRequest, "boot_image_sha256")
            && (0..population.count).any(|index| population.wrong_images.selects(index))
        {
            errors.push(format!(
                "--dialect: population `{name}` has `wrong_images`, which no portal can reject while the dialect omits \
                 boot_image_sha256; remove one of them"
            ));
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(NotStarted::Usage(errors))
    }
}
