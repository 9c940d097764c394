//! Parsing of Docker-style quantities, such as `512m` of memory or `0.5` CPUs.

use super::ParseArgError;

/// Parses `1024`, `512k`, `512m`, `1.5g` or `2GiB` into bytes. Units are powers of 1,024, as in
/// Docker.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, ParseArgError> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit = unit.trim().to_lowercase();
    let unit = unit.strip_suffix("ib").or_else(|| unit.strip_suffix('b')).unwrap_or(&unit);
    let factor = match unit {
        "" => 1,
        "k" => 1 << 10,
        "m" => 1 << 20,
        "g" => 1 << 30,
        "t" => 1 << 40,
        _ => return Err(ParseArgError::Bytes),
    };
    parse_scaled(number, factor).ok_or(ParseArgError::Bytes)
}

/// Parses `0.5` or `2` into billionths of a CPU.
pub(crate) fn parse_cpus(text: &str) -> Result<u64, ParseArgError> {
    parse_scaled(text, 1_000_000_000).ok_or(ParseArgError::Cpus)
}

/// Parses a number from 0 to 1 into thousandths.
pub(crate) fn parse_ratio(text: &str) -> Result<u32, ParseArgError> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = format!("{whole}{fraction}").bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || fraction.len() > 3 || !is_number {
        return Err(ParseArgError::Ratio);
    }
    let permille = format!("{whole}{fraction:0<3}").parse().map_err(|_| ParseArgError::Ratio)?;
    if permille > 1_000 { Err(ParseArgError::Ratio) } else { Ok(permille) }
}

/// Parses a decimal number and multiplies it by `factor`, rounding down.
fn parse_scaled(text: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = format!("{whole}{fraction}").bytes().all(|byte| byte.is_ascii_digit());
    if !is_number || whole.is_empty() && fraction.is_empty() || fraction.len() > 9 {
        return None;
    }
    let whole = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let billionths: u64 = format!("{fraction:0<9}").parse().ok()?;
    let scaled_fraction = u128::from(billionths) * u128::from(factor) / 1_000_000_000;
    factor.checked_mul(whole)?.checked_add(u64::try_from(scaled_fraction).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_parse_like_docker() {
        for (text, expected) in [
            ("1024", Ok(1024)),
            ("512k", Ok(512 << 10)),
            ("4M", Ok(4 << 20)),
            ("1.5g", Ok(3 << 29)),
            ("2GiB", Ok(2 << 30)),
            ("2 gb", Ok(2 << 30)),
            ("m", Err(ParseArgError::Bytes)),
            ("-1", Err(ParseArgError::Bytes)),
            ("1x", Err(ParseArgError::Bytes)),
            ("99999999999999999999", Err(ParseArgError::Bytes)),
            ("9999999999999t", Err(ParseArgError::Bytes)),
            ("", Err(ParseArgError::Bytes)),
        ] {
            assert_eq!(parse_bytes(text), expected, "{text:?}");
        }
        for (text, expected) in [
            ("2", Ok(2_000_000_000)),
            ("0.001", Ok(1_000_000)),
            (".5", Ok(500_000_000)),
            ("1.0000000001", Err(ParseArgError::Cpus)),
            ("half", Err(ParseArgError::Cpus)),
            (".", Err(ParseArgError::Cpus)),
        ] {
            assert_eq!(parse_cpus(text), expected, "{text:?}");
        }
    }

    #[test]
    fn ratio_must_be_between_0_and_1() {
        for (text, expected) in [
            ("0", Ok(0)),
            ("1", Ok(1_000)),
            ("0.25", Ok(250)),
            ("1.0", Ok(1_000)),
            ("0.001", Ok(1)),
            ("1.001", Err(ParseArgError::Ratio)),
            ("0.0001", Err(ParseArgError::Ratio)),
            (".5", Err(ParseArgError::Ratio)),
            ("-0", Err(ParseArgError::Ratio)),
            ("", Err(ParseArgError::Ratio)),
        ] {
            assert_eq!(parse_ratio(text), expected, "{text:?}");
        }
    }
}
