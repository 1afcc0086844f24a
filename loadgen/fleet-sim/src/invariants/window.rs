//! The maintenance window part of invariant 8: k3s restarts for a drop-in only inside the window,
//! by the portal's clock.
//!
//! The time is the portal's last timestamp plus the time elapsed since. The window is computed
//! independently of the agent, from the stored document.

use std::sync::Arc;

use agent_core::journal::Work;
use agent_core::pbx::durable::AcceptedDocument;
use agent_core::pbx::task::DocumentStep;
use agent_core::time::Monotonic;
use jiff::ToSpan as _;
use jiff::tz::TimeZoneDatabase;
use protocol::pbx::call::ResponseBody;
use protocol::pbx::sync::{DesiredState, MaintenanceWindow, Weekday};
use protocol::time::Timestamp;

use super::CheckRecorder;
use crate::host::ms;
use crate::trace::Event;
use results::invariant::Invariant;

/// The checker's view of one agent's maintenance window.
#[derive(Debug, Clone, Default)]
pub(super) struct WindowChecker {
    document: Option<Arc<AcceptedDocument>>,
    portal_time: Option<(Timestamp, Monotonic)>,
}

impl WindowChecker {
    pub(super) fn observe(&mut self, event: &Event, recorder: &mut CheckRecorder<'_>) {
        match event {
            Event::Booted(durable) => {
                self.document.clone_from(&durable.document);
                self.portal_time = None;
            }
            Event::Stored(durable) => self.document.clone_from(&durable.document),
            Event::Answered {
                body: ResponseBody::Sync(response),
                ..
            } => self.portal_time = Some((response.portal_time, recorder.now.monotonic)),
            Event::Began(task) => {
                if let Work::Document {
                    step: DocumentStep::RestartK3s,
                    ..
                } = task.record.work
                {
                    recorder.record(
                        Invariant::RestartWindow,
                        self.check_restart(recorder.now.monotonic),
                    );
                }
            }
            _ => {}
        }
    }

    fn check_restart(&self, now: Monotonic) -> Option<String> {
        let Some(document) = &self.document else {
            return Some("k3s is restarted for a drop-in, and no document is on disk".to_owned());
        };
        let Some((portal_time, at)) = self.portal_time else {
            return Some("k3s is restarted by a clock that the portal has not set".to_owned());
        };
        let since_ms = ms(now.since(at));
        let time = portal_time.unix_ms().saturating_add_unsigned(since_ms);
        let window = DesiredState::read(&document.raw).ok()?.maintenance_window;
        (!is_open(&window, time)).then(|| {
            let time = Timestamp::from_unix_ms(time);
            format!("k3s is restarted at {time}, outside {window:?}")
        })
    }
}

/// Whether a time falls in any day's window. Deliberately checks more days than a window can span.
fn is_open(window: &MaintenanceWindow, unix_ms: i64) -> bool {
    let opening_time = |days_before: i64| -> Option<i64> {
        let zone = TimeZoneDatabase::bundled().get(&window.time_zone).ok()?;
        let at = jiff::Timestamp::from_millisecond(unix_ms).ok()?;
        let day = at.to_zoned(zone.clone()).date();
        let day = day.checked_sub(days_before.days()).ok()?;
        let hour = window.start.hour();
        let minute = window.start.minute();
        let opens = day.at(hour.cast_signed(), minute.cast_signed(), 0, 0);
        let opens = opens.to_zoned(zone).ok()?.timestamp().as_millisecond();
        window
            .days
            .iter()
            .any(|opens| weekday(*opens) == day.weekday())
            .then_some(opens)
    };
    let duration_ms = i64::from(window.duration_minutes) * 60_000;
    (-1..=9)
        .filter_map(opening_time)
        .any(|opens| (opens..opens + duration_ms).contains(&unix_ms))
}

fn weekday(day: Weekday) -> jiff::civil::Weekday {
    match day {
        Weekday::Monday => jiff::civil::Weekday::Monday,
        Weekday::Tuesday => jiff::civil::Weekday::Tuesday,
        Weekday::Wednesday => jiff::civil::Weekday::Wednesday,
        Weekday::Thursday => jiff::civil::Weekday::Thursday,
        Weekday::Friday => jiff::civil::Weekday::Friday,
        Weekday::Saturday => jiff::civil::Weekday::Saturday,
        Weekday::Sunday => jiff::civil::Weekday::Sunday,
    }
}
