//! How close a run came to the generator's resource limits, and which limit a larger fleet would
//! reach first.

use std::fmt;

use results::Micros;

/// The peak use and the limit of each resource.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Headroom {
    /// CPU use of all processes in the busiest second, in cores. Includes the embedded portal.
    pub cores: ResourceUse<f64>,
    /// The highest number of open files in any one process.
    pub files: ResourceUse<u64>,
    /// Resident memory of all processes without their code, and the limit of the machine or the
    /// container.
    pub memory_bytes: ResourceUse<u64>,
    /// The 99th percentile of lateness in the measurement window. `None` if the window had no
    /// requests.
    pub lateness: ResourceUse<Option<Micros>>,
}

/// The peak use of a resource, and its limit.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct ResourceUse<T> {
    pub(crate) peak: T,
    pub limit: T,
}

impl<T: Copy + PartialOrd> ResourceUse<T> {
    /// Updates the peak with a new sample.
    pub(crate) fn observe(&mut self, sample: T) {
        if sample > self.peak {
            self.peak = sample;
        }
    }
}

fn percent(peak: f64, limit: f64) -> f64 {
    if limit > 0.0 {
        100.0 * peak / limit
    } else {
        0.0
    }
}

impl fmt::Display for Headroom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cores,
            files,
            memory_bytes,
            lateness,
        } = self;
        let us = |time: Option<Micros>| time.map_or(0.0, |time| time.0 as f64);
        let format_time =
            |time: Option<Micros>| time.map_or_else(|| "-".to_owned(), |t| t.to_string());
        let limits = [
            ("processors", percent(cores.peak, cores.limit)),
            ("open files", percent(files.peak as f64, files.limit as f64)),
            (
                "memory",
                percent(memory_bytes.peak as f64, memory_bytes.limit as f64),
            ),
            ("lateness", percent(us(lateness.peak), us(lateness.limit))),
        ];
        let nearest = limits
            .iter()
            .max_by(|(_, one), (_, other)| one.total_cmp(other))
            .map_or("", |(name, _)| name);
        write!(f, "peak use of the generator's limits: ")?;
        for (name, percent) in limits {
            write!(f, "{name} {percent:.0} %, ")?;
        }
        write!(
            f,
            "so {nearest} would be the first limit (lateness: 99 % within {}, {} allowed)",
            format_time(lateness.peak),
            format_time(lateness.limit)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_nearest_limit() {
        let mut headroom = Headroom {
            cores: ResourceUse {
                peak: 0.0,
                limit: 2.0,
            },
            files: ResourceUse {
                peak: 10_100,
                limit: 20_000,
            },
            memory_bytes: ResourceUse {
                peak: 1 << 30,
                limit: 8 << 30,
            },
            lateness: ResourceUse {
                peak: Some(Micros::from_ms(2)),
                limit: Some(Micros::from_ms(10)),
            },
        };
        for sample in [0.4, 1.5, 0.3] {
            headroom.cores.observe(sample);
        }
        assert_eq!(
            headroom.to_string(),
            "peak use of the generator's limits: processors 75 %, open files 50 %, memory 12 %, lateness 20 %, so processors would be the first limit (lateness: 99 % within 2 ms, 10 ms allowed)"
        );
    }

    #[test]
    fn lateness_without_samples_is_shown_as_missing() {
        let mut headroom = Headroom::default();
        headroom.lateness.limit = Some(Micros::from_ms(100));
        let text = headroom.to_string();
        assert!(
            text.ends_with("(lateness: 99 % within -, 100 ms allowed)"),
            "{text}"
        );
    }

    #[test]
    fn zero_limits_do_not_divide_by_zero() {
        assert!(Headroom::default().to_string().contains("memory 0 %"));
    }
}
