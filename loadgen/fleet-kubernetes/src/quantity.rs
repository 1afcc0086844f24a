//! Kubernetes quantities, such as `500m` or `2Gi`.

/// The value of a quantity in thousandths, or `None` if the text is not one or is negative.
pub fn thousandths(text: &str) -> Option<u128> {
    let number = text.trim_end_matches(|it: char| it.is_ascii_alphabetic());
    let power = |suffix| "KMGTPE".find(suffix).map(|it| it as i32 + 1);
    let factor = match text.as_bytes()[number.len()..] {
        [] => 1.0,
        [b'n'] => 1e-9,
        [b'u'] => 1e-6,
        [b'm'] => 1e-3,
        [b'k'] => 1e3,
        [suffix] if suffix != b'K' => 1000_f64.powi(power(char::from(suffix))?),
        [suffix, b'i'] => 1024_f64.powi(power(char::from(suffix))?),
        _ => return None,
    };
    let value = number.parse::<f64>().ok()? * factor * 1e3;
    (value >= 0.0 && value.is_finite()).then(|| value.round() as u128)
}

/// Formats an amount of a quota's resource.
pub(crate) fn format(resource: &str, thousandths: u128) -> String {
    if resource.ends_with("memory") {
        format!("{}Mi", (thousandths / 1_000).div_ceil(1 << 20))
    } else {
        (thousandths as f64 / 1e3).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_notation() {
        for (text, value) in [
            ("2", 2_000),
            ("0.1", 100),
            ("250m", 250),
            ("1k", 1_000_000),
            ("1e3", 1_000_000),
            ("3M", 3_000_000_000),
            ("1.5Ki", 1_536_000),
            ("2Gi", 2_000 << 30),
        ] {
            assert_eq!(thousandths(text), Some(value), "{text}");
        }
        for text in ["", "-1", "1K", "1GB", "inf", "NaN", "1e999", "1 Gi", "é"] {
            assert_eq!(thousandths(text), None, "{text}");
        }
    }
}
