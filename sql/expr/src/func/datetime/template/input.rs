//! Parses date/time input according to a template, for `to_date` and `to_timestamp`. A strict mode
//! serves the SQL/JSON `.datetime()` method.
//!
//! Fields are first collected and then combined into a date and time, as in PostgreSQL's
//! `DCH_from_char` and `do_to_timestamp`.

use cairn_sql_types::datetime::{
    MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, days_from_civil, days_in_month,
};
use cairn_sql_types::timezone::ZoneSpec;
use cairn_sql_types::{Result, SqlError, SqlState, interrupt};

use super::output::{DAYS, MONTHS, ROMAN};
use super::{TemplateField, TemplateToken, tokenize};
use crate::func::datetime::extract::weekday;

/// The result of parsing input with a template.
#[derive(Debug)]
pub(in crate::func) struct ParsedDateTime {
    /// Days since 2000-01-01.
    pub days: i64,
    /// Microseconds since midnight.
    pub micros: i64,
    /// The template contains date fields.
    pub has_date: bool,
    /// The template contains time fields.
    pub has_time: bool,
    /// UTC offset in seconds east, if the template contains zone fields.
    pub offset: Option<i32>,
}

const FM_HINT: &str = "If your source string is not fixed-width, try using the \"FM\" modifier.";

fn format_error(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_DATETIME_FORMAT, message.into())
}

/// The date convention of a template. A template may not mix the two.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DateConvention {
    Gregorian,
    IsoWeeks,
}

/// Returns the date convention that a pattern implies, if any.
fn date_convention(name: &str) -> Option<DateConvention> {
    match name {
        "IDDD" | "ID" | "IW" | "IYYY" | "IYY" | "IY" | "I" => Some(DateConvention::IsoWeeks),
        "DDD" | "DD" | "D" | "MM" | "MONTH" | "MON" | "RM" | "WW" | "W" | "Y,YYY" | "YYYY" | "YYY" | "YY"
        | "Y" => Some(DateConvention::Gregorian),
        _ => None,
    }
}

/// Returns whether a pattern is read as a sequence of digits.
fn is_numeric_pattern(name: &str) -> bool {
    !matches!(
        name,
        "A.D."
            | "AD"
            | "B.C."
            | "BC"
            | "A.M."
            | "AM"
            | "P.M."
            | "PM"
            | "DAY"
            | "DY"
            | "MONTH"
            | "MON"
            | "RM"
            | "FX"
            | "TZ"
            | "TZH"
            | "OF"
    )
}

/// The field values read so far, where 0 means not set. Several patterns may set the same field if
/// they agree.
#[derive(Default)]
struct ParsedFields {
    calendar: Option<DateConvention>,
    hour: i64,
    minute: i64,
    second: i64,
    millis: i64,
    micros: i64,
    seconds_of_day: i64,
    is_pm: i64,
    is_12_hour: bool,
    weekday: i64,
    day: i64,
    day_of_year: i64,
    week_of_month: i64,
    week: i64,
    month: i64,
    year: i64,
    /// Number of digits in the year pattern.
    year_digits: usize,
    /// Number of fractional digits to round the seconds to (`FF1` to `FF6`).
    precision: Option<u32>,
    century: i64,
    julian: i64,
    is_bc: i64,
    /// -1 for west of UTC, 1 for east, 0 if there is no zone field.
    zone_sign: i32,
    zone_hour: i64,
    zone_minute: i64,
    /// The abbreviation that `TZ` has read. It applies unless `zone_sign` is set.
    zone: Option<ZoneSpec>,
}

fn set_field(slot: &mut i64, value: i64, field: &TemplateField) -> Result<()> {
    if *slot != 0 && *slot != value {
        let message = format!("conflicting values for \"{}\" field in formatting string", field.spelling());
        return Err(format_error(message)
            .detail("This value contradicts a previous setting for the same field type."));
    }
    *slot = value;
    Ok(())
}

struct FieldReader<'a> {
    rest: &'a str,
    tokens: &'a [TemplateToken],
    /// Index of the current token.
    position: usize,
}

impl FieldReader<'_> {
    /// Returns whether the template allows no digit directly after the current field, so that the
    /// field may consume all digits.
    fn is_delimited(&self) -> bool {
        if matches!(self.tokens[self.position], TemplateToken::Field(TemplateField { ordinal: Some(_), .. }))
        {
            return true;
        }
        match self.tokens.get(self.position + 1) {
            None => true,
            Some(TemplateToken::Field(next)) => !is_numeric_pattern(next.name),
            Some(TemplateToken::Text(c)) => !c.is_ascii_digit(),
            Some(_) => true,
        }
    }

    /// Reads an integer of `length` characters, or of any length if the field is delimited or has
    /// `FM`. Returns the value and the number of bytes consumed.
    fn read_int(&mut self, field: &TemplateField, length: usize) -> Result<(i64, usize)> {
        let before = self.rest;
        let text = before.trim_start();
        let copy: String = text.chars().take(length).collect();
        let is_variable_width = field.fill_mode || self.is_delimited();
        let source = if is_variable_width { text } else { &text[..copy.len()] };
        let signed = usize::from(source.starts_with(['+', '-']));
        let digits = source[signed..].bytes().take_while(u8::is_ascii_digit).count();
        let used = if digits == 0 { 0 } else { signed + digits };
        let name = field.spelling();
        let invalid = || format_error(format!("invalid value \"{copy}\" for \"{name}\""));
        if !is_variable_width {
            let remain = text.len();
            if remain < length {
                return Err(format_error(format!("source string too short for \"{name}\" formatting field"))
                    .detail(format!("Field requires {length} characters, but only {remain} remain."))
                    .hint(FM_HINT));
            }
            if used > 0 && used < length {
                return Err(invalid()
                    .detail(format!("Field requires {length} characters, but only {used} could be parsed."))
                    .hint(FM_HINT));
            }
        }
        if used == 0 {
            return Err(invalid().detail("Value must be an integer."));
        }
        let value = source[..used].parse::<i32>().map_err(|_| {
            let message = format!("value for \"{name}\" in source string is out of range");
            SqlError::new(SqlState::DATETIME_OVERFLOW, message).detail(format!(
                "Value must be in the range {} to {}.",
                i32::MIN,
                i32::MAX
            ))
        })?;
        self.rest = &text[used..];
        Ok((value.into(), before.len() - self.rest.len()))
    }

    /// Reads one of `words`, ignoring case, and returns its index.
    fn read_keyword(&mut self, field: &TemplateField, words: &[&str]) -> Result<i64> {
        let is_next =
            |word: &&str| self.rest.get(..word.len()).is_some_and(|next| next.eq_ignore_ascii_case(word));
        match words.iter().position(is_next) {
            Some(index) => {
                self.rest = &self.rest[words[index].len()..];
                Ok(index as i64)
            }
            None => {
                let input_word = self.rest.split(|c: char| c.is_ascii_whitespace()).next().unwrap_or("");
                Err(format_error(format!("invalid value \"{input_word}\" for \"{}\"", field.spelling()))
                    .detail("The given value did not match any of the allowed values for this field."))
            }
        }
    }

    fn skip_character(&mut self) {
        let mut characters = self.rest.chars();
        characters.next();
        self.rest = characters.as_str();
    }
}

/// Expands a year of fewer than 4 digits to the year nearest to 2020.
fn adjust_partial_year(year: i64) -> i64 {
    match year {
        ..70 => year + 2000,
        70..100 => year + 1900,
        100..520 => year + 2000,
        520..1000 => year + 1000,
        _ => year,
    }
}

/// Parses `input` according to `template`. With `is_strict` (SQL/JSON), the input must match the
/// template exactly.
pub(in crate::func) fn parse_datetime(
    input: &str,
    template: &str,
    is_strict: bool,
) -> Result<ParsedDateTime> {
    let tokens = tokenize(template);
    if is_strict {
        check_separators(template)?;
    }
    let mut values = ParsedFields::default();
    let mut is_fixed = is_strict;
    // Number of blanks and separators skipped beyond those in the template. A skipped minus may be
    // the sign of `TZH`.
    let mut extra = 0i32;
    let mut reader = FieldReader { rest: input, tokens: &tokens, position: 0 };
    for (at, token) in tokens.iter().enumerate() {
        interrupt::checkpoint();
        reader.position = at;
        if reader.rest.is_empty() {
            if is_strict {
                return Err(format_error("input string is too short for datetime format"));
            }
            break;
        }
        let skip_blanks = |reader: &mut FieldReader<'_>| {
            let trimmed = reader.rest.trim_start_matches(|c: char| c.is_ascii_whitespace());
            let count = reader.rest.len() - trimmed.len();
            reader.rest = trimmed;
            count as i32
        };
        let is_field = matches!(token, TemplateToken::Field(field) if field.name != "FX");
        if !is_fixed && (is_field || at == 0 && !matches!(token, TemplateToken::Field(_))) {
            extra += skip_blanks(&mut reader);
        }
        match token {
            TemplateToken::Separator(_) | TemplateToken::Space(_) if !is_fixed => {
                extra -= 1;
                if reader.rest.starts_with(|c: char| c.is_ascii_whitespace() || c.is_ascii_punctuation()) {
                    reader.skip_character();
                    extra += 1;
                }
            }
            TemplateToken::Text(_) if !is_fixed => {
                if extra > 0 {
                    extra -= 1;
                } else {
                    reader.skip_character();
                }
            }
            TemplateToken::Separator(c) | TemplateToken::Space(c) | TemplateToken::Text(c) => {
                if is_strict && !reader.rest.starts_with(*c) {
                    let what =
                        if matches!(token, TemplateToken::Text(_)) { "character" } else { "separator" };
                    return Err(format_error(format!("unmatched format {what} \"{c}\"")));
                }
                reader.skip_character();
            }
            TemplateToken::Field(field) if field.name == "FX" => is_fixed = true,
            TemplateToken::Field(field) => {
                if let Some(new) = date_convention(field.name)
                    && *values.calendar.get_or_insert(new) != new
                {
                    let hint = "Do not mix Gregorian and ISO week date conventions in a formatting template.";
                    return Err(format_error("invalid combination of date conventions").hint(hint));
                }
                let before = input[..input.len() - reader.rest.len()].ends_with('-');
                read_field(&mut reader, field, &mut values, extra > 0 && before)?;
                if field.ordinal.is_some() {
                    reader.skip_character();
                    reader.skip_character();
                }
                if !is_fixed {
                    extra = skip_blanks(&mut reader);
                }
            }
        }
    }
    if is_strict && !reader.rest.trim_start().is_empty() {
        return Err(format_error("trailing characters remain in input string after datetime format"));
    }
    build_datetime(input, &tokens, values)
}

/// Checks that a strict template contains only the separators that SQL/JSON allows.
fn check_separators(template: &str) -> Result<()> {
    // Any text is allowed within double quotes.
    for token in template.split('"').step_by(2).flat_map(tokenize) {
        interrupt::checkpoint();
        let separator = match token {
            TemplateToken::Separator(c) if !"-./,':;".contains(c) => c,
            TemplateToken::Text(c) => c,
            _ => continue,
        };
        return Err(format_error(format!("invalid datetime format separator: \"{separator}\"")));
    }
    Ok(())
}

/// Reads one field into `values`. `after_minus` means that a minus sign that is not in the template
/// was just skipped.
fn read_field(
    reader: &mut FieldReader<'_>,
    field: &TemplateField,
    values: &mut ParsedFields,
    after_minus: bool,
) -> Result<()> {
    let name = field.name;
    let length = name.len();
    match name {
        "A.M." | "P.M." => {
            let meridiem = reader.read_keyword(field, &["a.m.", "p.m."])?;
            (values.is_pm, values.is_12_hour) = (meridiem, true);
        }
        "AM" | "PM" => {
            let meridiem = reader.read_keyword(field, &["am", "pm"])?;
            (values.is_pm, values.is_12_hour) = (meridiem, true);
        }
        "HH" | "HH12" => {
            let hour = reader.read_int(field, 2)?.0;
            set_field(&mut values.hour, hour, field)?;
            values.is_12_hour = true;
        }
        "HH24" => set_field(&mut values.hour, reader.read_int(field, 2)?.0, field)?,
        "MI" => set_field(&mut values.minute, reader.read_int(field, 2)?.0, field)?,
        "SS" => set_field(&mut values.second, reader.read_int(field, 2)?.0, field)?,
        "MS" => {
            // Scale by the number of digits: `.25` is 250 ms.
            let (value, length) = reader.read_int(field, 3)?;
            set_field(&mut values.millis, value * 10i64.pow(3 - length.clamp(1, 3) as u32), field)?;
        }
        "US" | "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => {
            let max_digits = if name == "US" { 6 } else { usize::from(name.as_bytes()[2] - b'0') };
            let (value, length) = reader.read_int(field, max_digits)?;
            values.precision = if name == "US" { values.precision } else { Some(max_digits as u32) };
            set_field(&mut values.micros, value * 10i64.pow(6 - length.clamp(1, 6) as u32), field)?;
        }
        "SSSS" | "SSSSS" => set_field(&mut values.seconds_of_day, reader.read_int(field, length)?.0, field)?,
        "TZ" if reader.rest.starts_with(|c: char| c.is_ascii_alphabetic()) => {
            let (zone, rest) = ZoneSpec::from_abbreviation_prefix(reader.rest).ok_or_else(|| {
                format_error(format!("invalid value \"{}\" for \"{}\"", reader.rest, field.spelling()))
                    .detail("Time zone abbreviation is not recognized.")
            })?;
            (values.zone, values.zone_sign, reader.rest) = (Some(zone), 0, rest);
        }
        "TZ" | "OF" | "TZH" => {
            let is_signed = reader.rest.starts_with(['+', '-', ' ']);
            let is_west = if is_signed { reader.rest.starts_with('-') } else { after_minus };
            if is_signed {
                reader.skip_character();
            }
            values.zone_sign = if is_west { -1 } else { 1 };
            set_field(&mut values.zone_hour, reader.read_int(field, 2)?.0, field)?;
            if name != "TZH" && reader.rest.starts_with(':') {
                reader.skip_character();
                set_field(&mut values.zone_minute, reader.read_int(field, 2)?.0, field)?;
            }
        }
        "TZM" => {
            if values.zone_sign == 0 {
                values.zone_sign = 1;
            }
            set_field(&mut values.zone_minute, reader.read_int(field, 2)?.0, field)?;
        }
        "A.D." | "B.C." => {
            set_field(&mut values.is_bc, reader.read_keyword(field, &["a.d.", "b.c."])?, field)?
        }
        "AD" | "BC" => set_field(&mut values.is_bc, reader.read_keyword(field, &["ad", "bc"])?, field)?,
        "MONTH" => set_field(&mut values.month, reader.read_keyword(field, &MONTHS)? + 1, field)?,
        "MON" => set_field(
            &mut values.month,
            reader.read_keyword(field, &MONTHS.map(|month| &month[..3]))? + 1,
            field,
        )?,
        // Search in reverse, so that `VIII` is tried before its prefix `V`.
        "RM" => {
            let mut roman = ROMAN;
            roman.reverse();
            set_field(&mut values.month, 12 - reader.read_keyword(field, &roman)?, field)?;
        }
        "DAY" => set_field(&mut values.weekday, reader.read_keyword(field, &DAYS)? + 1, field)?,
        "DY" => set_field(
            &mut values.weekday,
            reader.read_keyword(field, &DAYS.map(|day| &day[..3]))? + 1,
            field,
        )?,
        "MM" => set_field(&mut values.month, reader.read_int(field, length)?.0, field)?,
        "DDD" => set_field(&mut values.day_of_year, reader.read_int(field, length)?.0, field)?,
        "IDDD" => set_field(&mut values.day_of_year, reader.read_int(field, 3)?.0, field)?,
        "DD" => set_field(&mut values.day, reader.read_int(field, length)?.0, field)?,
        "D" => set_field(&mut values.weekday, reader.read_int(field, length)?.0, field)?,
        // Convert from ISO numbering (Monday is 1) to Gregorian numbering (Sunday is 1).
        "ID" => {
            let day = reader.read_int(field, 1)?.0 + 1;
            set_field(&mut values.weekday, if day > 7 { 1 } else { day }, field)?;
        }
        "WW" | "IW" => set_field(&mut values.week, reader.read_int(field, length)?.0, field)?,
        // A quarter does not determine a date, so the value is ignored.
        "Q" => {
            reader.read_int(field, length)?;
        }
        "CC" => set_field(&mut values.century, reader.read_int(field, length)?.0, field)?,
        "Y,YYY" => {
            let invalid = || format_error("invalid input string for \"Y,YYY\"");
            let (thousands, rest) = reader.rest.split_once(',').ok_or_else(invalid)?;
            let digits = rest.bytes().take(3).take_while(u8::is_ascii_digit).count();
            let thousands: i64 = thousands.trim_start().parse::<i32>().map_err(|_| invalid())?.into();
            let rest_of_year: i64 = rest[..digits].parse().map_err(|_| invalid())?;
            reader.rest = &rest[digits..];
            set_field(&mut values.year, thousands * 1000 + rest_of_year, field)?;
            values.year_digits = 4;
        }
        "YYYY" | "IYYY" => {
            set_field(&mut values.year, reader.read_int(field, length)?.0, field)?;
            values.year_digits = 4;
        }
        "YYY" | "IYY" | "YY" | "IY" | "Y" | "I" => {
            let (year, consumed) = reader.read_int(field, length)?;
            set_field(&mut values.year, if consumed < 4 { adjust_partial_year(year) } else { year }, field)?;
            values.year_digits = length;
        }
        "W" => set_field(&mut values.week_of_month, reader.read_int(field, length)?.0, field)?,
        _ => set_field(&mut values.julian, reader.read_int(field, length)?.0, field)?,
    }
    Ok(())
}

/// Returns the Monday of an ISO week, in days since 2000-01-01.
fn iso_week_start(year: i64, week: i64) -> i64 {
    let fourth = days_from_civil(year as i32, 1, 4);
    fourth - (weekday(fourth) + 6) % 7 + (week - 1) * 7
}

/// Combines the year, century and era fields into an astronomical year (0 is 1 BC). Returns `None`
/// if neither year nor century was given.
fn resolve_year(values: &mut ParsedFields) -> Option<i64> {
    let is_bc = values.is_bc != 0;
    if values.century != 0 && is_bc {
        values.century = -values.century;
    }
    let century = values.century;
    match values.year {
        0 if century == 0 => None,
        0 if century > 0 => Some((century - 1) * 100 + 1),
        0 => Some(century * 100 + 1),
        // A century ends with its year 00: the 21st century is 2001 to 2100.
        year if century != 0 && values.year_digits <= 2 => Some(match (year % 100, century > 0) {
            (0, true) => century * 100,
            (0, false) => century * 100 + 1,
            (rest, true) => (century - 1) * 100 + rest,
            (rest, false) => (century + 1) * 100 - rest + 1,
        }),
        year => {
            let year = if is_bc { -year } else { year };
            Some(if year < 0 { year + 1 } else { year })
        }
    }
}

fn build_datetime(input: &str, tokens: &[TemplateToken], mut values: ParsedFields) -> Result<ParsedDateTime> {
    let out_of_range = || {
        SqlError::new(SqlState::DATETIME_OVERFLOW, format!("date/time field value out of range: \"{input}\""))
    };
    let seconds = values.seconds_of_day;
    let or = |value: i64, other: i64| if value == 0 { other } else { value };
    let mut hour = or(values.hour, seconds / 3600);
    let (minute, second) = (or(values.minute, seconds / 60 % 60), or(values.second, seconds % 60));
    if values.is_12_hour {
        if !(1..=12).contains(&hour) {
            return Err(format_error(format!("hour \"{hour}\" is invalid for the 12-hour clock"))
                .hint("Use the 24-hour clock, or give an hour between 1 and 12."));
        }
        hour = hour % 12 + if values.is_pm != 0 { 12 } else { 0 };
    }
    let given_year = resolve_year(&mut values);
    let (mut year, mut month, mut day) = (given_year.unwrap_or(0), 1i64, 1i64);
    let mut set_date = |days: i64| {
        let (y, m, d) = civil_from_days(days);
        (year, month, day) = (y.into(), m.into(), d.into());
    };
    if values.julian != 0 {
        set_date(values.julian - 2_451_545);
    }
    let is_iso = values.calendar == Some(DateConvention::IsoWeeks);
    if values.week != 0 {
        if is_iso {
            let distance = if values.weekday == 0 { 0 } else { (values.weekday + 5) % 7 };
            set_date(iso_week_start(given_year.unwrap_or(0), values.week) + distance);
        } else {
            values.day_of_year = (values.week - 1) * 7 + 1;
        }
    }
    if values.week_of_month != 0 {
        values.day = (values.week_of_month - 1) * 7 + 1;
    }
    (day, month) = (or(values.day, day), or(values.month, month));
    if values.day_of_year != 0 && (month <= 1 || day <= 1) {
        if year == 0 && values.is_bc == 0 {
            return Err(format_error("cannot calculate day of year without year information"));
        }
        if is_iso {
            let (y, m, d) = civil_from_days(iso_week_start(year, 1) + values.day_of_year - 1);
            (year, month, day) = (y.into(), m.into(), d.into());
        } else {
            let first = days_from_civil(year as i32, 1, 1);
            let (in_year, m, d) = civil_from_days(first + values.day_of_year - 1);
            if i64::from(in_year) != year {
                return Err(out_of_range());
            }
            (month, day) = (if month <= 1 { m.into() } else { month }, if day <= 1 { d.into() } else { day });
        }
    }
    let micros = values.millis * 1000 + values.micros;
    let is_date = (1..=12).contains(&month)
        && (1..=31).contains(&day)
        && i32::try_from(year).is_ok_and(|year| day <= days_in_month(year, month as u32).into());
    let is_time = (0..24).contains(&hour)
        && (0..60).contains(&minute)
        && (0..60).contains(&second)
        && (0..MICROS_PER_SECOND).contains(&micros);
    if !is_date || !is_time {
        return Err(out_of_range());
    }
    if values.zone_hour > 15 || values.zone_minute > 59 || values.zone_hour < 0 || values.zone_minute < 0 {
        let message = format!("time zone displacement out of range: \"{input}\"");
        return Err(SqlError::new(SqlState::INVALID_TIME_ZONE_DISPLACEMENT, message));
    }
    let east = (values.zone_hour * 60 + values.zone_minute) as i32 * 60 * values.zone_sign;
    let (mut has_date, mut has_time) = (false, false);
    for token in tokens {
        match token {
            TemplateToken::Field(TemplateField { name: "FX" | "TZ" | "TZH" | "TZM" | "OF", .. }) => {}
            TemplateToken::Field(TemplateField { name, .. }) => match *name {
                "A.M." | "AM" | "P.M." | "PM" | "HH" | "HH12" | "HH24" | "MI" | "SS" | "MS" | "US"
                | "SSSS" | "SSSSS" => has_time = true,
                name if name.starts_with("FF") => has_time = true,
                _ => has_date = true,
            },
            _ => {}
        }
    }
    let unit = values.precision.map_or(1, |digits| 10i64.pow(6 - digits));
    let micros = (micros + unit / 2) / unit * unit;
    let days = days_from_civil(year as i32, month as u32, day as u32);
    let micros = ((hour * 60 + minute) * 60 + second) * MICROS_PER_SECOND + micros;
    // The date can lie far outside the range of timestamps. Here it only selects the offset.
    let local = days.clamp(-100_000_000, 100_000_000) * MICROS_PER_DAY + micros;
    let offset =
        (values.zone_sign != 0).then_some(east).or_else(|| Some(values.zone?.offset_of_local(local)));
    Ok(ParsedDateTime { days, micros, has_date, has_time, offset })
}

#[cfg(test)]
mod tests {
    use super::super::LetterCase;
    use super::*;

    #[test]
    fn spelling_preserves_case() {
        let written = |template: &str| match tokenize(template)[0] {
            TemplateToken::Field(field) => (field.spelling(), field.case),
            _ => panic!("{template} should be a field"),
        };
        assert_eq!(written("Month"), ("Month".to_owned(), LetterCase::Title));
        assert_eq!(written("yyyy"), ("yyyy".to_owned(), LetterCase::Lower));
    }
}
