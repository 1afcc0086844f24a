//! `loadgen check`: everything that is wrong with a scenario, at once.

use console::Usage;
use console::output::print_line;
use console::read::scenario;
use record::Exit;
use record::evaluation::grouped;
use scenario::PortalKind;

use crate::cli::CheckOptions;

pub(crate) fn check(options: CheckOptions) -> Result<Exit, Usage> {
    match scenario(&options.scenario) {
        Ok(scenario) => {
            if options.json {
                print_line("[]");
            } else {
                let file = &options.scenario.scenario;
                let agents = counted(scenario.agents(), "agent");
                let expected = counted(scenario.expect.len() as u64, "expectation");
                print_line(&format!("{file}: valid: {agents}, {expected}"));
                for without_data in scenario.no_data_warnings(PortalKind::Embedded) {
                    print_line(&format!("{file}: will end in NO_DATA: {without_data}"));
                }
            }
            Ok(Exit::Held)
        }
        Err(none) if options.json => {
            print_line(&none.to_json(&options.scenario.scenario).to_string());
            Ok(Exit::Usage)
        }
        Err(none) => Err(none.into()),
    }
}

pub(crate) fn counted(count: u64, what: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {what}{plural}", grouped(count))
}
