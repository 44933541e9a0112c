//! Fields that are a number or a percentage: `3` or `25%`.

use api_types::IntOrString;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Round {
    Up,
    Down,
}

/// Upstream's `GetScaledValueFromIntOrPercent`. An absent or malformed value is 0.
pub fn scaled_value(value: Option<&IntOrString>, total: i32, round: Round) -> i32 {
    let percent: i64 = match value {
        None => return 0,
        Some(IntOrString::Int(number)) => return *number,
        Some(IntOrString::String(text)) => text.strip_suffix('%').and_then(|number| number.parse().ok()).unwrap_or(0),
    };
    let hundredths = percent.saturating_mul(total.into());
    let scaled = hundredths.div_euclid(100) + i64::from(round == Round::Up && hundredths.rem_euclid(100) > 0);
    i32::try_from(scaled).unwrap_or(if scaled < 0 { i32::MIN } else { i32::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_up_or_down() {
        let scaled = |text: &str, round| scaled_value(Some(&IntOrString::String(text.into())), 10, round);
        assert_eq!((scaled("25%", Round::Up), scaled("25%", Round::Down)), (3, 2));
        assert_eq!(scaled_value(Some(&IntOrString::Int(3)), 10, Round::Up), 3);
        assert_eq!((scaled("many", Round::Up), scaled_value(None, 10, Round::Up)), (0, 0));
        assert_eq!(scaled("99999999999999%", Round::Up), i32::MAX);
    }
}
